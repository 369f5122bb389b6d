"""Splits the layers of a model among the ranks of a group (Shoeybi et al., arXiv:1909.08053, section 3).

Operators between a column-parallel and a row-parallel module (parallel_linear.py) work on shards of the features. Each
such pair takes an all-reduce of activations in each pass: four in a step for a block of a transformer. Column-parallel
layers with the same input, such as query, key and value, share one all-reduce.

With sequence parallelism (Korthikanti et al., arXiv:2205.05198, section 4.2.2) the activations between a row-parallel
layer and the next column-parallel one are sharded along the sequence dimension, in layers that have a "sequence" in the
plan. Over a ring this sends as much as the all-reduces. Replicated weights there see only some positions, so their
gradients are summed at the end of the step. For the backward pass we keep a column-parallel layer's gathered input;
`overlap.py` gathers it again.

If no row-parallel layer follows the last column-parallel one, its outputs are gathered. An `nn.Sequential` or a Hugging
Face decoder whose problem has `objective_of_part` computes the loss from the shards instead. All ranks build the same
weights, and shard them without communication.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import ceil
from typing import Any

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.tensor import DTensor, Shard

from algorithms.parts.split_models.local_parameters import DimShard, LocalParameter, flat_indices, local_parameters
from algorithms.parts.step.gradient import GradientAlgorithm, Loss
from algorithms.parts.tensor_parallel.activations import Features, TensorGroup
from algorithms.parts.tensor_parallel.dry_run import sharded_draws
from algorithms.parts.tensor_parallel.fused_shards import shard_of
from algorithms.parts.tensor_parallel.overlap import OverlappingGroup
from algorithms.parts.tensor_parallel.parallel_linear import (
    column_parallel_linear,
    row_parallel_linear,
    vocab_parallel_embedding,
)
from algorithms.parts.tensor_parallel.plan import (
    FUSED,
    final_columns,
    fused_ratios,
    is_transposed,
    is_within,
    module_placement,
    partial_parameters,
    plan_of,
    resize_heads_,
    sequence_layers,
    shards_loss,
)
from algorithms.parts.tensor_parallel.randomness import ShardedRandomness
from algorithms.parts.tensor_parallel.sequence_layers import cut_and_join_
from harness.core.worker.compiler import Compiler
from harness.problems.batch import Samples
from harness.problems.experts.modules import is_divided
from harness.problems.layered import Layered
from harness.problems.outline import shapes_of
from harness.problems.structure.decoders import decoder_names
from harness.problems.structure.tensor_styles import COLUMN_OF_LATENT, LATENT, ROW
from harness.problems.tokens.chunked_head import SPLIT, HeadSplit, output_layer
from harness.state.contents import SHARDS

_LARGE = 2**22  # a gradient this large, such as an expert's, gets its own all-reduce instead of being copied


class LayerSplit:
    """Applies tensor parallelism, and optionally sequence parallelism, to a model.

    Args:
        problem: its `tensor_plan` says how to split layers.
        group: the ranks that split each layer; None for a single rank, which splits nothing.
        sequence_parallel: whether activations are sharded along the sequence dimension where the plan allows it.
        pieces: 0 if no collective overlaps a matmul; else the number of chunks of a sequence, see `overlap.py`.

    Attributes:
        sequence_layers: the layers whose activations are sharded along the sequence.
    """

    def __init__(
        self,
        problem: Layered,
        group: dist.ProcessGroup | None,
        sequence_parallel: bool,
        device: torch.device,
        pieces: int = 0,
    ) -> None:
        self._problem = problem
        self._device = device
        self._plan = {} if group is None else plan_of(problem)
        self.sequence_layers = sequence_layers(problem) if sequence_parallel and self._plan else set()
        self._partial: list[tuple[nn.Module, str]] = []  # replicated parameters whose gradients have to be summed
        self._sharded_loss = False
        self._compiled_objective: Callable[..., torch.Tensor] | None = None
        if group is not None:
            self._unsplit = shapes_of(problem)
            group_class: Any = partial(OverlappingGroup, pieces=pieces) if pieces else TensorGroup
            self._group: TensorGroup = group_class(group, sequence_parallel)
            # the group for layers outside of sequence parallelism
            self._outside: TensorGroup = group_class(group, False) if sequence_parallel else self._group
            self._final = final_columns(problem, self._unsplit)  # the columns that no row follows, the last one first
            self._sharded_loss = shards_loss(problem)  # whether the loss takes their outputs without gathering them

    def indices(self, model: nn.Module) -> list[torch.Tensor]:
        """Return the indices of this rank's shard of each trainable parameter in the unsplit flat model, int64."""
        parameters = local_parameters(model)
        self._assign_shards(dict(model.named_modules()), parameters)
        return [flat_indices([parameter]) for parameter in parameters]

    def split_(
        self, model: nn.Module, parameters: Sequence[LocalParameter] = (), held: nn.Module | None = None
    ) -> None:
        """Split a model in place, and record the shards in `parameters`.

        Args:
            held: the modules of the model that this rank runs; None for all.
        """
        if not self._plan:
            return
        held_modules = set((model if held is None else held).modules())
        modules = {name: module for name, module in model.named_modules() if module in held_modules}

        # Note the parameters for `sum_gradients`, as (module, attribute). Leave out experts that ranks divide.
        summed = [name.rpartition(".") for name in partial_parameters(model, self._plan, self.sequence_layers, True)]
        owned = [(modules[owner], key) for owner, _, key in summed if owner in modules]
        slots = [(module, key) for module, key in owned if not is_divided(module)]
        self._partial = list({getattr(*slot): slot for slot in slots}.values())  # one slot for each tied parameter

        # Replace each split parameter by this rank's shard, and each split module's forward pass by the parallel one.
        shards = self._assign_shards(modules, parameters)
        local = {}
        for full, shard in shards.items():
            values = shard.take(full.detach()).clone(memory_format=torch.contiguous_format)
            local[full] = nn.Parameter(values, full.requires_grad)
        for name, module in modules.items():
            for key, full in list(module.named_parameters(recurse=False)):
                setattr(module, key, local.get(full, full))
                if full in shards and not full.requires_grad:  # the module itself records the shard of a frozen one
                    vars(module).setdefault(SHARDS, {})[key] = shards[full]
            self._replace_forward_(module, self._plan.get(name, ""), self._choose_group(name))
        resize_heads_(model, self._plan, self._group.size)
        self._separate_streams_(modules)
        self._cut_and_join_(model)
        # No row-parallel layer follows the last column-parallel one, so a hook frees its cached input.
        for name in modules.keys() & self._final[:1]:
            modules[name].register_forward_hook(lambda *_: self._forget(), always_call=True)

    def sum_gradients(self) -> None:
        """Sum the gradients of replicated parameters that have seen sharded activations, after a batch's passes."""
        if self._plan:
            self._forget()  # free the inputs that a recomputation has cached
        gradients = []
        for module, name in self._partial:
            gradient = getattr(module, name).grad
            if gradient is not None:
                gradients.append(gradient.to_local() if isinstance(gradient, DTensor) else gradient)
        for gradient in gradients:
            if gradient.numel() >= _LARGE:
                dist.all_reduce(gradient, group=self._group.group)
        small = [gradient for gradient in gradients if gradient.numel() < _LARGE]
        if small:
            flat = torch.cat([gradient.flatten() for gradient in small])
            dist.all_reduce(flat, group=self._group.group)
            for gradient, summed in zip(small, flat.split([gradient.numel() for gradient in small]), strict=True):
                gradient.copy_(summed.view_as(gradient))

    def objective(self, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
        """Return the problem's loss for the outputs of the last layer."""
        if self._plan:
            self._forget()
        if self._sharded_loss and not self._problem.has_chunked_loss:
            outputs = getattr(outputs, "logits", outputs)
            return self._problem.objective_of_part(outputs, targets, self._describe_features(outputs.shape[-1]))
        return (self._compiled_objective or self._problem.objective)(outputs, targets)

    def compile_objective(self, compiler: Compiler) -> None:
        """Compile the problem's objective of whole outputs. Call it before `loss_of`."""
        self._compiled_objective = compiler.compile(self._problem.objective)

    def loss_of(self, algorithm: GradientAlgorithm, model: nn.Module) -> Loss:
        """Return the function from a batch to the loss of the split model."""

        def loss(batch: Samples) -> torch.Tensor:
            inputs, targets = (rows.to(self._device) for rows in self._problem.rows_of(batch))
            with algorithm.autocasting(self._device), self._problem.expecting(model, targets):
                return self.objective(model(inputs), targets)

        return loss if self._sharded_loss or self._compiled_objective else algorithm.loss_of(self._problem, model)

    def local_output(self, layer: int, output: torch.Tensor) -> torch.Tensor:
        """Return a rank's shard of the output of a layer.

        Args:
            layer: the index of the layer in the chain.
            output: the output of the unsplit layer, on the device "meta".
        """
        if not self._plan:
            return output
        decoder = decoder_names(self._unsplit)
        names = [decoder.embedding, *decoder.blocks, decoder.head] if decoder else list(self._unsplit._modules)
        is_last = layer == len(names) - 1
        if is_last and not self._sharded_loss:
            return output
        if names[layer] in self.sequence_layers and not is_last:
            return self._group.cut(output)
        # The output's features are sharded if the last split module up to this layer is column-parallel.
        is_sharded = is_last if decoder else final_columns(self._problem, self._unsplit, names[layer + 1 :])
        return self._group.cut(output, output.dim() - 1) if is_sharded else output

    def _choose_group(self, name: str) -> TensorGroup:
        return self._group if is_within(name, self.sequence_layers) else self._outside

    def _forget(self) -> None:
        self._group.forget()
        self._outside.forget()

    def _describe_features(self, num_local: int) -> Features:
        """Return how the output features are split, given the number that this rank has."""
        rows = getattr(self._unsplit.get_submodule(self._final[0]), "out_features", 0)
        return Features(self._group, ceil(rows / self._group.size) if rows % self._group.size else num_local)

    def _assign_shards(
        self, modules: Mapping[str, nn.Module], parameters: Sequence[LocalParameter]
    ) -> dict[Any, DimShard]:
        """Return this rank's shard of each parameter that the plan splits, and record it in `parameters`."""
        shards = {}
        for name, module in modules.items():
            for key, full in module.named_parameters(recurse=False):
                style = self._plan.get(name, "")
                placement = module_placement(style, module, key)
                if isinstance(placement, Shard):
                    ratios = fused_ratios(self._problem, style)
                    shards[full] = shard_of(self._group.group, placement.dim, full.shape[placement.dim], ratios)
        for parameter in parameters:
            parameter.shards += [shards[parameter.tensor]] if parameter.tensor in shards else []
        return shards

    def _replace_forward_(self, module: Any, style: str, group: TensorGroup) -> None:
        """Give a module the parallel forward pass of its style; see `parallel_linear.py`."""
        if style == LATENT:
            module.register_forward_hook(partial(_enter_latent, group))
        if style not in (*FUSED, ROW) or style == COLUMN_OF_LATENT or isinstance(module, nn.Identity):
            return
        linear = row_parallel_linear if style == ROW else column_parallel_linear
        module.forward = partial(linear, module, group, is_transposed(module))
        if isinstance(module, nn.Embedding):
            module.forward = partial(vocab_parallel_embedding, module, group)  # type: ignore[method-assign]

    def _separate_streams_(self, modules: Mapping[str, nn.Module]) -> None:
        """Give each module that draws random numbers the stream of this rank or of the group; see `randomness.py`."""
        if draws := sharded_draws(self._problem, self._group.size):
            streams = ShardedRandomness(self._device, self._group.rank)
            for name in draws.keys() & modules.keys():
                sharded = draws[name] == {True} or is_within(name, self.sequence_layers)
                modules[name].forward = partial(streams.call, sharded, modules[name].forward)

    def _cut_and_join_(self, model: nn.Module) -> None:
        """Shard the sequence before sequence-parallel layers, gather it after them, and gather sharded outputs."""
        group = self._group
        ends_inside = cut_and_join_(model, self.sequence_layers, self._group)  # whether it ends sharded by position
        if not self._sharded_loss and (self._final or ends_inside):
            join = group.join_features if self._final else group.join_positions
            heads = list(map(model.get_submodule, self._final)) or [output_layer(model)]
            for last in [model[-1]] if isinstance(model, nn.Sequential) else heads:
                last.register_forward_hook(lambda _, inputs, output: join(output))
        if self._problem.has_chunked_loss and self._final:  # such a loss applies the head itself, and needs its split
            features = self._describe_features(len(self._unsplit.get_submodule(self._final[0]).weight) // group.size)
            vars(output_layer(model))[SPLIT] = HeadSplit(self._choose_group(self._final[0]).enter, vocabulary=features)
        elif self._problem.has_chunked_loss and ends_inside:
            vars(output_layer(model))[SPLIT] = HeadSplit(targets=group.own_positions)


def _enter_latent(group: TensorGroup, _: nn.Module, inputs: Any, output: torch.Tensor) -> torch.Tensor:
    """Return the latent vectors of all positions. Every rank's heads use them, so their gradient is summed."""
    return group.enter(output)
