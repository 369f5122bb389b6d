"""Tests a tensor plan by a dry run in one process, before the run.

The unsplit model runs once, and its activations at split modules are recorded. It then runs as the last rank would:
column-parallel modules return only that rank's features, and the recording stands in for the other ranks. A plan is
right if that changes neither activations nor gradients. A softmax or a norm across sharded features fails this.
"""

import sys
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

import torch
from torch import nn

from algorithms.parts.split_models.trace import record_trace, trace_of
from algorithms.parts.tensor_parallel.fused_shards import fused_shard
from algorithms.parts.tensor_parallel.plan import (
    FUSED,
    final_columns,
    fused_ratios,
    plan_of,
    resize_heads_,
    shards_loss,
)
from harness.errors import UserError, summarize_error
from harness.inspection.gradients import COMPARED, backward_without_memory
from harness.inspection.rounding import Rounding
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.problems.layered import Layered
from harness.problems.structure.tensor_styles import LATENT, PARTIAL, ROW
from harness.state.parameters import trainable
from harness.state.random_streams import forked_generators

Hook = Callable[[str, torch.Tensor], torch.Tensor]  # takes a module's name and an activation, and replaces the latter

_RULE = (
    "between a column and a row, use only operators on single features or heads, and take sizes from the activations"
)


@cached_on_problem
def why_plan_is_wrong(problem: Layered, degree: int) -> str | None:
    """Return why the plan gives a wrong result on `degree` ranks, and the fix; "" if the plan is right.

    The result is None if the dry run does not fit into the memory of a GPU.
    """
    with suppress(torch.OutOfMemoryError):
        return _try_plan(problem.without_chunks(), degree)
    return None


def _try_plan(problem: Layered, degree: int) -> str:
    """Run the unsplit model and then the last rank's share of it. Return how they differ; "" if they agree."""
    plan = plan_of(problem)
    rank = _OneRank(problem, degree, rank=degree - 1)
    with dry_run_model(problem, needs_values=True) as model:
        _switch_off_dropout(problem, model)
        with _attach_hooks(problem, model, shard=rank.record, unshard=rank.record), rank.rounding:
            expected = _compute_gradients(problem, model)
    # A fresh model, since a pass in train mode may change buffers.
    with dry_run_model(problem, needs_values=True) as model:
        resize_heads_(model, plan, degree)
        try:
            _switch_off_dropout(problem, model)
            with _attach_hooks(problem, model, rank.shard, rank.unshard):
                actual = _compute_gradients(problem, model)
        except torch.OutOfMemoryError:
            raise
        except (RuntimeError, ValueError, IndexError, AssertionError, UserError) as error:
            return f"the model fails once {rank.last}.weight is split ({summarize_error(error)}): {_RULE}"
    # Some gradients are pure rounding noise, so errors are also measured against a fraction of the largest gradient.
    floor = 1e-2 * max((gradient.norm() for gradient in expected.values()), default=0.0)
    for name, gradient in reversed(expected.items()):
        is_partial = plan.get(name.rpartition(".")[0]) == PARTIAL  # each rank may then have one term of the gradient
        # After a latent, `shard` supplies the other ranks' terms, so there a partial module rightly gets them all.
        expects_one_term = is_partial and LATENT not in plan.values()
        if expects_one_term and gradient.any() and torch.equal(actual[name], gradient):
            return f'every rank has the full gradient of {name}: remove the style "partial" from its module'
        if not is_partial and not rank.is_close(actual[name], gradient, floor):
            return f'each rank would get only one term of the gradient of {name}: give its module the style "partial"'
    return ""


@cached_on_problem
def sharded_draws(problem: Layered, degree: int) -> dict[str, set[bool]]:
    """Return for each module that draws random tensors whether they are sharded: {True}, {False} or both."""
    if not trace_of(problem).draws:
        return {}
    first = _OneRank(problem, degree, rank=0)  # rank 0 has the largest shard of a vocabulary
    with dry_run_model(problem) as model:  # only shapes matter, so copies of a shard stand in for the other ranks
        resize_heads_(model, plan_of(problem), degree)
        with _attach_hooks(problem, model, shard=first.take, unshard=lambda name, x: torch.cat([x] * degree, -1)):
            draws = record_trace(problem.without_chunks(), model).draws
    are_sharded = {}  # a random tensor is sharded if its shape differs from that in the unsplit pass
    for name, unsplit_shapes in trace_of(problem).draws.items():
        are_sharded[name] = {shape != whole for shape, whole in zip(draws.get(name, ()), unsplit_shapes, strict=False)}
    return are_sharded


class _OneRank:
    """Hooks that record the unsplit pass (`record`), and hooks that repeat it as one rank (`shard` and `unshard`)."""

    def __init__(self, problem: Layered, degree: int, rank: int) -> None:
        self._ratios = {name: fused_ratios(problem, style) for name, style in plan_of(problem).items()}
        self._rank = rank
        self._degree = degree
        self.last = next(iter(self._ratios))  # the module whose output was sharded last, for error messages
        self._latents = {name for name, style in plan_of(problem).items() if style == LATENT}
        self._recorded: dict[str, deque[torch.Tensor]] = defaultdict(deque)
        self.rounding = Rounding()  # it watches the unsplit pass

    def record(self, name: str, full: torch.Tensor) -> torch.Tensor:
        """Keep an activation of the unsplit pass, and later its gradient."""
        recorded = full.clone()
        self._recorded[name].append(recorded)
        if recorded.requires_grad:
            recorded.retain_grad()
        return recorded.clone()

    def take(self, name: str, full: torch.Tensor) -> torch.Tensor:
        """Return this rank's features of an activation of the named module."""
        if name in self._latents:
            return full
        return fused_shard(full, full.dim() - 1, self._rank, self._degree, self._ratios.get(name, (1,)))

    def shard(self, name: str, full: torch.Tensor) -> torch.Tensor:
        """Return this rank's features of an output. The other features get their recorded gradient."""
        self.last = name
        recorded = self._recorded[name].popleft()
        if name in self._latents:  # a latent stays replicated, and gets the gradient of all ranks' heads
            if full.requires_grad:
                full.register_hook(lambda _: recorded.grad)
            return full
        if full.requires_grad:
            full.register_hook(lambda gradient: self._insert_shard(name, self.take(name, gradient), recorded.grad))
        return self.take(name, full)

    def unshard(self, name: str, shard: torch.Tensor) -> torch.Tensor:
        """Compare a shard with the recording, and complete it with the recorded features of the other ranks."""
        recorded = self._recorded[name].popleft().detach()
        expected = self.take(name, recorded)
        if shard.shape != expected.shape or not self.is_close(shard, expected):
            raise UserError(f"{f'the input of {name}' if name else 'its output'} is not a shard of the unsplit one")
        return self._insert_shard(name, shard, recorded)

    def is_close(self, actual: torch.Tensor, expected: torch.Tensor, floor: Any = 0.0) -> bool:
        """Return whether two tensors differ only by rounding. `floor` is added to the norm of the expected one."""
        tolerance = max(1e-3, 8 * torch.finfo(expected.dtype).eps, 8 * self.rounding.epsilon)
        return bool((actual - expected).norm() <= tolerance * (expected.norm() + floor))

    def _insert_shard(self, name: str, shard: torch.Tensor, full: Any) -> torch.Tensor:
        """Return a copy of `full` in which `shard` replaces this rank's features."""
        feature_indices = self.take(name, torch.arange(full.shape[-1], device=full.device))
        return full.index_copy(-1, feature_indices, shard)


@contextmanager
def _attach_hooks(problem: Layered, model: nn.Module, shard: Hook, unshard: Hook) -> Iterator[None]:
    """Apply `shard` where activations become sharded, and `unshard` where they become replicated again."""

    def after(hook: Hook, name: str, module: nn.Module, inputs: Any, output: torch.Tensor) -> torch.Tensor:
        return hook(name, output)

    def before(name: str, module: nn.Module, inputs: Any) -> torch.Tensor:
        return unshard(name, inputs[0])

    def unshard_output(module: nn.Module, inputs: Any, output: Any) -> torch.Tensor:
        return unshard("", getattr(output, "logits", output))

    final = final_columns(problem, model)  # the column-parallel modules that no row-parallel one follows
    ends_sharded = isinstance(model, nn.Sequential) or shards_loss(problem)  # otherwise their outputs stay whole
    with ExitStack() as hooks:
        for name, style in plan_of(problem).items():
            module = model.get_submodule(name)
            if style in (*FUSED, LATENT) and (ends_sharded or name not in final):
                hooks.enter_context(module.register_forward_hook(partial(after, shard, name)))
            elif style == ROW and not isinstance(module, nn.Embedding):
                hooks.enter_context(module.register_forward_pre_hook(partial(before, name)))
        if final and ends_sharded:
            last = model[-1] if isinstance(model, nn.Sequential) else model
            hooks.enter_context(last.register_forward_hook(unshard_output))
        yield


def _switch_off_dropout(problem: Layered, model: nn.Module) -> None:
    """Put the modules that draw dropout masks into eval mode, since the masks' shapes differ between passes."""
    for name in trace_of(problem).draws:
        model.get_submodule(name).training = False


def _compute_gradients(problem: Layered, model: nn.Module) -> dict[str, torch.Tensor]:
    with forked_generators(0):
        losses = [problem.loss(model, first_samples(problem))]
        max_elements = COMPARED if problem.is_large else sys.maxsize  # how many of each gradient are kept and compared
        gradients = backward_without_memory(model, losses, max_elements)
    return {name: gradients[name] for name in trainable(model) if name in gradients}
