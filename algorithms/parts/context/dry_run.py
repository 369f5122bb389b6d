"""Tests context parallelism by a dry run in one process, before the run.

The unsplit model runs once. Each block then runs again on the last rank's positions, with the attention outputs of the
unsplit run standing in for the other ranks. The split is right if that gives the same queries, keys, values and
outputs. A convolution over positions fails this, and so does a block that counts positions from 0.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from algorithms.parts.context.arguments import POSITIONS, cut_arguments, find_positioned_modules, hidden_of, with_hidden
from algorithms.parts.context.attention import AttentionCall, with_attention
from algorithms.parts.context.chunks import Chunks
from algorithms.parts.context.plan import context_plan, refuse_context
from algorithms.parts.split_models.trace import trace_of
from harness.errors import UserError, summarize_error
from harness.inspection.rounding import Rounding
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples

_POSITIONS = f"compute positions outside of the blocks, or by `{POSITIONS}` (docs/guides/splitting.md)"


class AttentionSizes(NamedTuple):
    """The length of a sequence, and the numbers of heads in the calls of attention."""

    length: int
    heads: frozenset[int]


@cached_on_problem
def find_sizes(problem: Problem, chunks: Chunks) -> AttentionSizes | None:
    """Run the dry run, and return the sizes that it saw; None if the pass does not fit into a GPU's memory.

    Raises:
        UserError: if a rank with these chunks would not compute its part of the unsplit result.
    """
    names = context_plan(problem).blocks
    draws = trace_of(problem).draws
    with suppress(torch.OutOfMemoryError), dry_run_model(problem, needs_values=True) as model, torch.no_grad():
        dry_run = _SplitDryRun(names, chunks)
        for name in draws:  # dropout masks would differ between the two passes
            model.get_submodule(name).training = False
        for name in names:
            block = model.get_submodule(name)
            block.forward = partial(dry_run.block, name, block, block.forward)
            for parameter in block.parameters():
                # zero-initialised weights would hide what their layer does after training begins
                if parameter.is_floating_point() and not parameter.any():
                    parameter.data = 0.1 * torch.randn_like(parameter)
        if problem.loss(model, first_samples(problem)).isnan():  # a NaN stand-in of `_SplitDryRun` has reached the loss
            refuse_context(f"the outputs of blocks before {names[-1]} to be used by the next block alone")
        return AttentionSizes(dry_run.length, frozenset(dry_run.heads))
    return None


class _SplitDryRun:
    """Runs each block unsplit and split. The model gets NaN between blocks, to expose other uses of their outputs."""

    def __init__(self, names: Sequence[str], chunks: Chunks) -> None:
        self._names = names
        self._chunks = chunks
        self._name = ""  # of the running block, for messages
        self._recorded = deque[tuple[AttentionCall, Tensor]]()  # calls and outputs, from `_record` for `_replay`
        # the NaN stand-in that a block has returned to the model, and the block's true output
        self._passed: tuple[Tensor, Tensor] | None = None
        self._rounding = Rounding()
        self.length = 0
        self.heads = set[int]()

    def block(self, name: str, module: nn.Module, forward: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Replace a block's `forward`: run it on the whole sequence, then on this rank's positions, and compare."""
        hidden = self._resolve_input(name, args[0] if args else None)
        self._name = name
        self.length = hidden.shape[1]
        with self._rounding:
            output = with_attention(self._record, forward, hidden.clone(), *args[1:], **kwargs)
        whole = hidden_of(output)
        if not isinstance(whole, Tensor) or whole.shape[:2] != hidden.shape[:2]:
            refuse_context(f"blocks that return a tensor with the positions of their input, and {name} does not")
        if self.length % self._chunks.count == 0:  # otherwise the caller refuses this sequence length
            local = self._run_split(module, forward, hidden, (args[1:], kwargs))
            self._compare(local, self._chunks.cut(whole), "mixes positions outside of attention")
        self._recorded.clear()
        if name == self._names[-1]:
            self._passed = None
            return output
        stand_in = torch.full_like(whole, torch.nan)
        self._passed = stand_in, whole
        return with_hidden(output, stand_in)

    def _resolve_input(self, name: str, argument: Any) -> Tensor:
        """Return a block's true input in place of the NaN that the model passes on. Refuse any other argument."""
        if not isinstance(argument, Tensor) or argument.dim() < 3:
            shape = "(batch, positions, width)"
            refuse_context(f"blocks whose first argument has the shape {shape}, and that of {name} has not")
        if name == self._names[0] and self._passed is None:
            return argument
        if self._passed is None or argument is not self._passed[0]:
            fix = "move what lies between them into a block"
            refuse_context(f"each block to get the output of the one before it, and {name} does not", fix)
        return self._passed[1]

    def _run_split(self, module: nn.Module, forward: Callable[..., Any], hidden: Tensor, arguments: Any) -> Any:
        """Run a block again on this rank's positions, with the recorded attention, and return its hidden states."""
        originals = {child: getattr(child, POSITIONS) for child in find_positioned_modules(module.modules())}
        for child in originals:
            vars(child)[POSITIONS] = self._chunks.positions
        try:
            args, kwargs = cut_arguments(arguments, self._chunks, self.length)
            return hidden_of(with_attention(self._replay, forward, self._chunks.cut(hidden), *args, **kwargs))
        except torch.OutOfMemoryError:
            raise
        except (RuntimeError, ValueError, IndexError, AssertionError) as error:
            if isinstance(error, UserError):
                raise
            cause = summarize_error(error)
            refuse_context(f"blocks that can compute a part of a sequence, and {self._name} fails ({cause})")
        finally:
            for child, function in originals.items():
                vars(child)[POSITIONS] = function

    def _record(self, call: AttentionCall) -> Tensor:
        """Compute attention for the unsplit pass, without dropout, and keep the call and its output for `_replay`."""
        if not all(tensor.dim() == 4 and tensor.shape[2] == self.length for tensor in call[:3]):
            shape = f"(batch, heads, {self.length} positions, head size)"
            refuse_context(f"self-attention of the shape {shape}, and {self._name} has keys of {tuple(call.key.shape)}")
        self.heads.add(call.query.shape[1])
        output = call._replace(dropout_p=0.0).run()
        self._recorded.append((call, output))
        return output.clone()

    def _replay(self, call: AttentionCall) -> Tensor:
        """Compare a call of attention with the recorded one, and return this rank's part of the recorded output."""
        whole, output = self._recorded.popleft()
        mask = call.attn_mask
        expected = whole.attn_mask
        if (mask is None) != (expected is None) or (mask is not None and not torch.equal(mask, expected)):  # type: ignore[arg-type]
            fix = "use is_causal=True, or pass the mask to the block"
            refuse_context(f"the mask of the whole sequence, and {self._name} makes its own", fix)
        for local, full in zip(call[:3], whole[:3], strict=True):  # query, key and value
            self._compare(local, self._chunks.cut(full, 2), "encodes or mixes positions before attention")
        return self._chunks.cut(output.transpose(1, 2)).transpose(1, 2)

    def _compare(self, actual: Tensor, expected: Tensor, fault: str) -> None:
        tolerance = max(1e-5, max(torch.finfo(expected.dtype).eps, self._rounding.epsilon) ** 0.5)
        if actual.shape != expected.shape or not (actual - expected).norm() <= tolerance * expected.norm():
            refuse_context(f"blocks that treat each position by itself, and {self._name} {fault}", _POSITIONS)
