"""Decides whether a batch may have only one sample. `count_least_samples` gives the answer.

BatchNorm may need two samples, and a user's model or loss may fail on one, as after `.squeeze()`. A `collate_fn` may
even search for a second one without end, so checks pass it pairs. One sample is tried at these times:

| problem | is tried |
|---|---|
| with a `collate_fn` | by `try_collate_fn`, only before a training that may make such a batch |
| with other code of a user | while `Problem.traits` has a model at hand, unless that model is large |
| any other | never: only BatchNorm counts |
"""

import math
import sys
import warnings
from collections.abc import Callable
from types import FrameType
from typing import Any

import torch
from torch import nn

from harness.errors import UserError
from harness.problems.dry_runs import cached_on_problem, dry_run_model, get_dry_run_results, on_dry_run_device
from harness.state.random_streams import forked_generators
lazy from harness.problems.base import Problem

_TRIED = ("try_single_sample",)  # the key of that function's result among those of the dry runs
_SPARE_LINES = 200_000  # one sample may take this many lines of Python, and ten times those of a pair


class _Endless(BaseException):
    """Ends a function that has run too many lines. The user's `except Exception` does not catch it."""


def count_least_samples(problem: Problem) -> int:
    """Return the fewest samples that a forward pass accepts in train mode, as far as dry runs have shown."""
    has_batch_norm = problem.traits.batch_norm is not None
    return 2 if has_batch_norm or get_dry_run_results(problem).get(_TRIED) is False else 1


def count_safe_samples(problem: Problem) -> int:
    """Return the fewest samples that a warm-up may pass: two to a `collate_fn` that has not been tried on one."""
    is_untried = problem._has_collate_fn and _TRIED not in get_dry_run_results(problem)
    return 2 if is_untried else count_least_samples(problem)


def try_collate_fn(problem: Problem) -> None:
    """Find out whether a problem takes one sample, if it has a `collate_fn`. Other problems are tried earlier."""
    if problem._has_collate_fn:
        try_single_sample(problem)


def seems_to_need_pairs(problem: Problem, model: nn.Module) -> bool:
    """Return whether a user's code without a `collate_fn` fails on one sample, with a model that a dry run has used.

    That model may only have kept the hidden state of a larger batch, so `try_single_sample` has to confirm a failure.
    """
    if not problem.runs_user_code or problem._has_collate_fn or problem.is_large:
        return False
    return not _can_take_batch(problem, model, problem._pick_first(1))


@cached_on_problem
def try_single_sample(problem: Problem) -> bool:
    """Return whether a problem's `collate_fn`, model and loss take one sample. `count_least_samples` then knows it."""
    if not can_read_one(problem):
        return False
    if problem.is_large:
        return True
    for sample in problem._pick_first(2).split(1):  # a failure may be due to one sample's values
        with dry_run_model(problem) as model:
            if _can_take_batch(problem, model, sample):
                return True
    return False


def _can_take_batch(problem: Problem, model: nn.Module, samples: torch.Tensor) -> bool:
    """Return whether the model of a dry run computes the loss of these samples without an error."""
    try:
        with warnings.catch_warnings(action="ignore"):
            problem.loss(model, on_dry_run_device(samples))
    except Exception:  # the user's code may raise anything
        return False
    return True


@cached_on_problem
def can_read_one(problem: Problem) -> bool:
    """Return whether a problem reads a batch of one sample. A `collate_fn` may raise an error, or never end."""
    if not problem._has_collate_fn:
        return True
    pair = problem._pick_first(2)
    with forked_generators(0):
        pair_lines = _count_lines(lambda: problem.gather(pair), limit=math.inf)
        try:
            _count_lines(lambda: problem.gather(pair[:1]), limit=10 * pair_lines + _SPARE_LINES)
        except UserError, _Endless:
            return False
    return True


def _count_lines(function: Callable[[], Any], limit: float) -> int:
    """Call a function, and return the lines of Python that it has run. Unlike a time, that is equal on all machines."""
    num_lines = 0

    def count(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal num_lines
        num_lines += 1
        if num_lines > limit:
            raise _Endless
        return count

    earlier = sys.gettrace()  # a debugger may have set one
    sys.settrace(count)
    try:
        function()
    finally:
        sys.settrace(earlier)
    return num_lines
