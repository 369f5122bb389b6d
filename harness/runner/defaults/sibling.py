"""Gives a job of a resumed sweep the defaults that a finished job has had, so that both compete on equal terms.

`harness/commands/sweeps/siblings.py` chooses that job, and names one only if it has had other defaults than today's. A
row of a resumed tuning has its own finished run as its sibling.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self

from hydra.core.override_parser.types import Quote, QuotedString
from omegaconf import DictConfig

from harness.budget import Budget
from harness.records.canonical import find_class_name
from harness.records.changed_files import FileChanges
from harness.records.class_defaults import TAGGED
from harness.records.record import Record
from harness.runner.defaults.keys import BATCH, EPOCHS, METRIC, RATE, UNTIL_TARGET, rebuild_group
from harness.runner.found_rates import SEARCHED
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
        if passed is None:
            return None
        manifest = Record(Path(passed.folder)).manifest()
        options = dict(zip(TAGGED, manifest["tags"], strict=False))
        other_options = [group for group in TAGGED if setup.choices[group] != options[group]]
        return cls(manifest, [*passed.differing, *other_options, *_list_searched(manifest)])

    def is_exempt(self, defaults: Defaults, key: str) -> bool:
        """Return whether the job keeps its own value of a setting."""
        return overlaps(key, self.differing) or defaults.is_typed(key) or defaults.is_in_users_file(key)


def list_outdated(config: DictConfig, setup: Setup, folder: Path, ignored: Sequence[str] = ()) -> list[str]:
    """Return the keys of the settings in which the run in a folder has had other defaults than it would get today.

    The result is [] if the user has edited one of the run's files, since the edit is meant to take effect.

    Args:
        config: the run's configuration as it is composed today, with its `setup`. It gets the stored values.
    """
    manifest = Record(folder).manifest()
    ignored = [*ignored, *_list_searched(manifest)]
    defaults = Defaults(config, setup.invocation)
    restored = restore_values_(config, setup, manifest, lambda key: defaults.is_typed(key) or overlaps(key, ignored))
    keys = [change.key for change in restored]
    if any(map(defaults.has_users_value, keys)):
        return []
    adapted_by_one = set(setup.suited).symmetric_difference(manifest.get("suited", ()))
    keys += [key for key in adapted_by_one if not overlaps(key, ignored)]
    files = FileChanges(Path(setup.settings.runs_dir))
    return [] if keys and any(file.is_edited for file in files.find(folder, manifest)) else keys


def _list_searched(manifest: dict[str, Any]) -> list[str]:
    """Return the settings that a run has got from trials. They hold only for its row, whose sweep keeps them."""
    if SEARCHED in manifest:
        return [RATE, EPOCHS, BATCH, UNTIL_TARGET, METRIC]
    return [METRIC] if METRIC in manifest.get("suited", ()) else []  # `baseline=tuned` has taken a test loss


def format_sibling(folder: Path, differing: Iterable[str]) -> str:
    """Return the override that passes a `Sibling` to a job."""
    keys = ",".join(map(_quote, sorted(differing)))
    return f"++hydra.callbacks.report.sibling={{folder:{_quote(str(folder))},differing:[{keys}]}}"


def _quote(text: str) -> str:
    return QuotedString(text.replace("${", r"\${"), Quote.single).with_quotes()  # OmegaConf would interpolate "${"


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

    # A run's row and its label depend on which settings count as adapted, so the job has the same ones as its sibling.
    adapted = [key for key in sibling.manifest.get("suited", ()) if not overlaps(key, sibling.differing)]
    for key in list(defaults.notes):
        if key not in adapted and not overlaps(key, sibling.differing):
            del defaults.notes[key]
    for key in adapted:
        defaults.notes.setdefault(key, "")
    for key, stored, _ in restored:
        if key in adapted or key.startswith("algorithm."):
            value = find_class_name(stored) if isinstance(stored, dict) else ""
            defaults.notes[key] = f"{key}={value or stored}{REPLACES}the finished runs have used it"
    inherited = [change.key for change in restored if change.key not in adapted]
    setup = replace(_rebuild_groups(defaults, setup), inherited=inherited)
    if not sibling.is_exempt(defaults, RATE):
        setup = setup.without_rate_trials()
    return setup if EPOCHS in defaults.notes else replace(setup, budget_recipe=None)


def _rebuild_groups(defaults: Defaults, setup: Setup) -> Setup:
    """Return the setup with the parts that the rules read, as the configuration now describes them."""
    budget = instantiate(Budget, dict(defaults.config.budget), "budget")
    setup = replace(setup, settings=replace(setup.settings, budget=budget))
    for group in ("hardware", "data", "problem", "algorithm"):
        setup = rebuild_group(defaults, setup, group)
    return setup
