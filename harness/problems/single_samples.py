"""Finds out whether a problem with a `collate_fn` takes a batch of one sample, if a training may make such a batch.

A `collate_fn` may need two samples, and may even search for a second one without end. So checks pass it pairs, and
`Problem.traits` leaves this question open.
"""

import math
import sys
from collections.abc import Callable
from types import FrameType
from typing import TYPE_CHECKING, Any

from harness.errors import UserError
from harness.problems.dry_runs import cached_on_problem, can_take_batch, dry_run_model, get_dry_run_results
from harness.state.random_streams import forked_generators

if TYPE_CHECKING:
    from harness.problems.base import Problem

_SPARE_LINES = 200_000  # one sample may take this many lines of Python, and ten times those of a pair


class _Endless(BaseException):
    """Ends a function that has run too many lines. The user's `except Exception` does not catch it."""


@cached_on_problem
def try_single_sample(problem: Problem) -> bool:
    """Return whether a problem's `collate_fn`, model and loss take one sample. `count_least_samples` then knows it."""
    if not can_collate_one(problem):
        return False
    if problem.is_large:
        return True
    for sample in problem._pick_first(2).split(1):  # a failure may be due to one sample's values
        with dry_run_model(problem) as model:
            if can_take_batch(problem, model, sample):
                return True
    return False


def count_least_samples(problem: Problem) -> int:
    """Return the fewest samples that a forward pass accepts in train mode, as far as dry runs have shown."""
    takes_one = get_dry_run_results(problem).get((try_single_sample.__name__,), True)
    return problem.traits.min_batch_size if takes_one else 2


def count_safe_samples(problem: Problem) -> int:
    """Return the fewest samples that a warm-up may pass: two to a `collate_fn` that has not been tried on one."""
    is_untried = problem._has_collate_fn and (try_single_sample.__name__,) not in get_dry_run_results(problem)
    return 2 if is_untried else count_least_samples(problem)


@cached_on_problem
def can_collate_one(problem: Problem) -> bool:
    """Return whether a problem reads a batch of one sample, without an error and without an endless loop."""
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
