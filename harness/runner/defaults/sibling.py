"""Gives a job of a resumed sweep the defaults that a finished job has had, so that both compete on equal terms.

`harness/commands/sweeps/siblings.py` chooses that job, and names one only if it has had other defaults than today's.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self

from harness.budget import Budget
from harness.records.canonical import find_class_name
from harness.records.record import Record
from harness.runner.defaults.keys import rebuild_group
from harness.runner.setup import Setup
from harness.runner.stored_values import restore_values_
from harness.settings.build import instantiate
from harness.settings.defaults import REPLACES, Defaults, overlaps

PROBLEM_GROUPS = ("problem", "timed_as", "data")


@dataclass(frozen=True)
class Sibling:
    """A finished job of the sweep.

    Args:
        differing: the keys of the settings in which the present job keeps its own values.
    """

    manifest: dict[str, Any]
    differing: Sequence[str]

    @classmethod
    def read(cls, setup: Setup) -> Self | None:
        """Return the sibling that the sweep has passed to a job; None if there is none."""
        passed = setup.invocation.sibling
        return passed and cls(Record(Path(passed.folder)).manifest(), list(passed.differing))

    def is_exempt(self, defaults: Defaults, key: str) -> bool:
        """Return whether the job keeps its own value of a setting."""
        return overlaps(key, self.differing) or defaults.is_typed(key) or defaults.is_in_users_file(key)


def take_siblings_conditions_(defaults: Defaults, setup: Setup) -> Setup:
    """Take the sibling's problem, and the settings that no rule has adapted to it. The later rules start from these."""
    sibling = Sibling.read(setup)
    if sibling is None:
        return setup
    adapted = ["algorithm", *(key for key in sibling.manifest.get("suited", ()) if not overlaps(key, PROBLEM_GROUPS))]

    def is_exempt(key: str) -> bool:
        return overlaps(key, adapted) or sibling.is_exempt(defaults, key)

    for restored in restore_values_(defaults.config, setup, sibling.manifest, is_exempt):
        defaults.count_as_chosen_(restored.key)
    return _rebuild_groups(defaults, setup)


def take_siblings_training_(defaults: Defaults, setup: Setup) -> Setup:
    """Take the sibling's algorithm and adapted defaults in place of those that the earlier rules have chosen."""
    sibling = Sibling.read(setup)
    if sibling is None:
        return setup
    restored = restore_values_(defaults.config, setup, sibling.manifest, lambda key: sibling.is_exempt(defaults, key))

    # A run's name and its row depend on which settings count as adapted, so the job has the same ones as its sibling.
    adapted = [key for key in sibling.manifest.get("suited", ()) if not overlaps(key, sibling.differing)]
    for key in list(defaults.notes):
        if key not in adapted and not overlaps(key, sibling.differing):
            del defaults.notes[key]
    for key in adapted:
        defaults.notes.setdefault(key, "")
    for key, stored, _ in restored:
        if key in adapted or key.startswith("algorithm."):
            value = find_class_name(stored) if isinstance(stored, dict) else ""
            defaults.notes[key] = f"{key}={value or stored}{REPLACES}the sweep's finished jobs have had it"
    setup = _rebuild_groups(defaults, setup)
    return setup if "budget.epochs" in defaults.notes else replace(setup, budget_recipe=None)


def _rebuild_groups(defaults: Defaults, setup: Setup) -> Setup:
    """Return the setup with the parts that the rules read, as the configuration now describes them."""
    budget = instantiate(Budget, dict(defaults.config.budget), "budget")
    setup = replace(setup, settings=replace(setup.settings, budget=budget))
    for group in ("hardware", "data", "problem", "algorithm"):
        setup = rebuild_group(defaults, setup, group)
    return setup
