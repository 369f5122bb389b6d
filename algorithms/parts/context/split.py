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
from algorithms.parts.context.ring import RingAttention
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
    """Splits sequences among the ranks along the context axis. Attention uses a ring if `is_ring`, else all-to-alls."""

    def __init__(self, problem: Problem, mesh: WorkerMesh, is_ring: bool, device: torch.device) -> None:
        self._problem = problem
        self._plan = context_plan(problem)
        self._device = device
        self._group = mesh.group("context")
        self._chunks = Chunks(mesh.size("context"), mesh.index("context"), is_ring)
        ring = RingAttention(self._group, self._chunks)
        exchange = partial(all_to_all_attention, self._group)
        self._attend: Attend = ring if is_ring else exchange
        self._arguments: dict[nn.Module, Arguments] = {}  # each block's arguments for a whole sequence; see `record_`
        self._cut_layers: set[int] | None = None  # the layers whose output is cut; `local_output` finds them once

    def record_(self, built: MetaModel) -> None:
        """Record the positions and masks that an unsplit decoder has for whole sequences, unless it runs as a chain.

        A decoder that gets only a rank's tokens would compute them as if those tokens were a whole sequence.
        """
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
        if self._plan.cuts_tokens:  # all layers see only this rank's positions
            return self._chunks.cut(output)
        if self._cut_layers is None:
            model = shapes_of(self._problem)
            *blocks, last = map(model.get_submodule, self._plan.blocks)
            self._cut_layers = set()
            for index, module in enumerate(chain_of(model)):
                submodules = set(module.modules())
                # A layer that holds a block returns a rank's positions, but the last block's output is gathered.
                if last not in submodules and submodules.intersection(blocks):
                    self._cut_layers.add(index)
        return self._chunks.cut(output) if layer in self._cut_layers else output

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
    """Run a block on a rank's positions. `length` and the `recorded` arguments are a whole sequence's, if known."""
    whole_length = length or hidden.shape[1] * chunks.size
    args, kwargs = cut_arguments(recorded or (args, kwargs), chunks, whole_length)
    return with_attention(attend, forward, hidden, *args, **kwargs)


def _cut_input(chunks: Chunks, _: nn.Module, args: tuple) -> tuple:
    return chunks.cut(args[0]), *args[1:]


def _join_output(chunks: Chunks, group: Any, _: nn.Module, args: tuple, output: Any) -> Any:
    return with_hidden(output, chunks.join(hidden_of(output), group))


def _replace_positions(chunks: Chunks, _: nn.Module, args: tuple) -> Tensor:
    """Give GPT-2's position embedding this rank's positions in the whole sequence, instead of 0, 1, 2 and so on."""
    return chunks.positions(args[0].shape[-1], args[0].device).expand_as(args[0])
