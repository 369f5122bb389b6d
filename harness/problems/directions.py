"""Finds whether a problem's metric should fall or rise. The name of a user's metric does not tell that."""

from collections.abc import Mapping

from harness.problems.dry_runs import cached_on_problem
from harness.problems.named.metrics import build_metrics
from harness.state.random_streams import forked_generators
from harness.target import Mode, get_built_in_mode
from twinclock_imports.users_modules import is_ours
lazy from harness.problems.base import Problem


def find_mode(problem: Problem, metric: str) -> Mode | None:
    """Return the direction of a built-in metric, or the one that an object in `problem.metrics` states; else None."""
    if mode := get_built_in_mode(metric):
        return mode
    stated = _read_stated_modes(problem)
    name = metric.partition("/")[2]
    while name and name not in stated:  # a metric `f1` that returns a vector gives the keys `f1_0`, `f1_1` and so on
        name = name.rpartition("_")[0]
    return stated.get(name)


@cached_on_problem
def _read_stated_modes(problem: Problem) -> Mapping[str, Mode | None]:
    """Return the directions of `problem.metrics` by name, from the attribute `higher_is_better` of torchmetrics."""
    setting = getattr(problem, "metrics", {}) if is_ours(type(problem).__module__) else {}
    with forked_generators():  # building the metrics must not change the random numbers of a training
        metrics = build_metrics(setting)
    modes: dict[str, Mode | None] = {}
    for name, metric in metrics.items():
        rises = getattr(metric, "higher_is_better", None)
        modes[name] = None if rises is None else ("max" if rises else "min")
    return modes
