"""The setting `problem.counting`, which is a keyword or names a function that returns what the loss divides by."""

from typing import Any

from harness.errors import require
from harness.problems.base import read_count
from harness.problems.named.targets import Target, imported, make_function, reported
from harness.state.random_streams import forked_generators
lazy from harness.problems.users.custom.supervised import Supervised

KEYWORDS = ("auto", "always", "forward", "never")
_FIELD = "problem.counting"


def check_counting(value: Target) -> None:
    """Refuse a value that is no keyword, and cannot name a function."""
    rule = f"must be one of {', '.join(KEYWORDS)}, or name a function as module.name"
    require(value in KEYWORDS or isinstance(value, dict) or "." in str(value), _FIELD, rule, value)


def count_targets(problem: Supervised, targets: Any) -> float:
    """Return what the user's function gives for the targets of a batch."""
    if _FIELD not in problem._made:
        with forked_generators(problem.seed):
            problem._made[_FIELD] = make_function(imported(problem.counting, _FIELD), _FIELD)
    with reported(f"{_FIELD} fails", "let it take the targets of a batch, which problem.target names"):
        return read_count(problem._made[_FIELD](targets))
