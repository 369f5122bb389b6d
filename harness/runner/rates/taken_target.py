"""Gives a run the target that it has taken from sequential training. `harness/tuning/level.py` has the rule."""

from dataclasses import replace
from typing import Any

from harness.records.migrations import searches
from harness.runner.setup import Setup
from harness.settings.defaults import REPLACES
from harness.tuning.level import Learning, name_level


def set_target(setup: Setup, learning: Learning) -> Setup:
    """Return a setup with the target that follows from a sequential run, as if the user had typed it."""
    changes: dict[str, Any] = {"metric": learning.metric, name_level(learning.metric): learning.level}
    settings = replace(setup.settings, target=replace(setup.settings.target, **changes))
    problem = setup.problem.copy_with_test_target() if learning.metric.startswith("eval/") else setup.problem
    invocation = setup.invocation.add_overrides(learning.list_overrides())
    return replace(setup, settings=settings, problem=problem, invocation=invocation, taken_from=learning)


def list_target_notes(setup: Setup) -> list[str]:
    """Return a note that says which target a run has taken and why; [] if it has taken none."""
    learning = setup.taken_from
    if learning is None:
        return []
    override = learning.list_overrides()[-1]
    if setup.settings.baseline == "tuned":
        return [f"no target was set, so baseline=tuned takes one: {override} {learning.explain()}"]
    return [f"{override}{REPLACES}it {learning.explain()}"]


def parse_learning(fields: Any, setup: Setup) -> Learning | None:
    """Return the source of a target from the fields that a sweep or a manifest has stored; None if there are none."""
    if fields is None:
        return None
    fields = searches.migrate_learning(fields, setup.settings.target.metric)
    metric = str(fields.pop("metric"))
    return Learning(**{name: float(number) for name, number in fields.items()}, metric=metric)
