"""Applies context parallelism to a rank's model, in one of the two ways of `plan.py`."""

from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from algorithms.parts.context.all_to_all import all_to_all_attention
from algorithms.parts.context.arguments import POSITIONS, cut_arguments, find_positioned_modules, hidden_of, with_hidden
from algorithms.parts.context.attention import Attend, with_attention
from algorithms.parts.context.chunks import Chunks
from algorithms.parts.context.plan import context_plan
from algorithms.parts.context.ring import Ring
from algorithms.parts.split_models.meta_model import MetaModel
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.tensor_parallel.randomness import ShardedRandomness
from algorithms.parts.worker_mesh import WorkerMesh
from harness.problems.base import Problem
from harness.problems.batch import Batch, Samples
from harness.problems.dry_runs import first_samples
from harness.problems.outline import shapes_of
from harness.problems.structure.chain import Arguments, LearnedPositions, block_arguments, chain_of, decoder_of


class ContextSplit:
    """Splits the sequences of a problem among the ranks along the context axis.

    Args:
        is_ring: whether attention uses a ring instead of all-to-alls.
    """

    def __init__(self, problem: Problem, mesh: WorkerMesh, is_ring: bool, device: torch.device) -> None:
        self._problem = problem
        self._plan = context_plan(problem)
        self._device = device
        self._group = mesh.group("context")
        self._chunks = Chunks(mesh.size("context"), mesh.index("context"), is_ring)
        ring = Ring(self._group, self._chunks)
        exchange = partial(all_to_all_attention, self._group)
        self._attend: Attend = ring if is_ring else exchange
        self._arguments: dict[nn.Module, Arguments] = {}  # each block's arguments for a whole sequence; see `record_`
        self._cut_layers: set[int] | None = None  # the layers whose output is cut; stays None if all outputs are

    def record_(self, built: MetaModel) -> None:
        """Record the positions and masks that an unsplit decoder has for whole sequences, unless it runs as a chain."""
        if self._plan.cuts_tokens and (decoder := decoder_of(built.model)):
            with built.with_zeros():
                self._arguments = block_arguments(built.model, decoder.blocks, (self._problem.tokens_per_sample or 0,))

    def split_(self, model: nn.Module) -> None:
        """Apply context parallelism to a model in place. Tensor parallelism must be applied first."""
        blocks = list(map(model.get_submodule, self._plan.blocks))
        cuts_tokens = self._plan.cuts_tokens
        roots = [model] if cuts_tokens else blocks
        inside = {module for root in roots for module in root.modules()}  # the modules that see only a rank's positions
        self._separate_streams_(model, inside)
        for module in find_positioned_modules(inside):
            vars(module)[POSITIONS] = self._chunks.positions  # such a module numbers its positions itself
        length = self._problem.tokens_per_sample if cuts_tokens else None
        for block in blocks:
            arguments = self._chunks, self._attend, length, self._arguments.get(block)
            block.forward = partial(_forward, *arguments, block.forward)
        if not cuts_tokens:
            blocks[0].register_forward_pre_hook(partial(_cut_input, self._chunks))
            blocks[-1].register_forward_hook(partial(_join_output, self._chunks, self._group))
        elif (decoder := decoder_of(model)) and isinstance(decoder.embeddings, LearnedPositions):
            decoder.embeddings.positions.register_forward_pre_hook(partial(_replace_positions, self._chunks))

    def run(self, passes: Callable[[Samples], None], batch: Samples) -> None:
        """Run the passes of a batch, with the inputs and the targets that this rank needs."""
        if self._plan.cuts_tokens:
            batch = Batch(self._problem, tuple(map(self._chunks.cut, self._problem.rows_of(batch))), len(batch))
        passes(batch)

    def local_output(self, layer: int, output: Tensor) -> Tensor:
        """Return a tensor shaped like this rank's part of a layer's output. Layer -1 stands for the inputs."""
        if self._cut_layers is None and not self._plan.cuts_tokens:
            model = shapes_of(self._problem)
            *blocks, last = map(model.get_submodule, self._plan.blocks)
            layers = enumerate(set(module.modules()) for module in chain_of(model))
            # The output of a layer is cut if the layer holds a block, but not the last one, whose output is gathered.
            self._cut_layers = {index for index, inner in layers if last not in inner and not inner.isdisjoint(blocks)}
        return self._chunks.cut(output) if self._cut_layers is None or layer in self._cut_layers else output

    def _separate_streams_(self, model: nn.Module, inside: set[nn.Module]) -> None:
        """Give each rank its own dropout masks for its positions. A mask for whole samples stays equal on all ranks."""
        if draws := trace_of(self._problem).draws:  # the shapes of the random tensors that each module draws
            streams = ShardedRandomness(self._device, self._chunks.rank)
            samples = len(first_samples(self._problem))
            for name, shapes in draws.items():
                module = model.get_submodule(name)
                if module in inside:
                    sharded = any(shape.numel() > samples for shape in shapes)  # more than one number for each sample
                    module.forward = partial(streams.call, sharded, module.forward)


def _forward(
    chunks: Chunks,
    attend: Attend,
    length: int | None,
    recorded: Arguments | None,
    forward: Callable[..., Any],
    hidden: Tensor,
    /,
    *args: Any,
    **kwargs: Any,
) -> Any:
    """Run a block on a rank's positions. `recorded` holds the block's arguments for the full sequence, if known."""
    args, kwargs = cut_arguments(recorded or (args, kwargs), chunks, length or hidden.shape[1] * chunks.size)
    return with_attention(attend, forward, hidden, *args, **kwargs)


def _cut_input(chunks: Chunks, _: nn.Module, args: tuple) -> tuple:
    return chunks.cut(args[0]), *args[1:]


def _join_output(chunks: Chunks, group: Any, _: nn.Module, args: tuple, output: Any) -> Any:
    return with_hidden(output, chunks.join(hidden_of(output), group))


def _replace_positions(chunks: Chunks, _: nn.Module, args: tuple) -> Tensor:
    return chunks.positions(args[0].shape[-1], args[0].device).expand_as(args[0])
