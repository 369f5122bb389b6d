"""Lets the remaining and the added jobs of a stored sweep take what its finished jobs have had.

A job's *sibling* is the finished job whose overrides are closest to its own. An interrupted job counts too if it has a
checkpoint, since it keeps its settings. Today's files and rules may give the sibling other settings than its manifest
has. The job then takes the stored value of each setting in which the two do not differ today. The defaults that were
adapted to an algorithm belong together, so it takes all of these or none.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from omegaconf import DictConfig

from harness.commands.sweeps import journal
from harness.commands.sweeps.matching import Settings, list_differences
from harness.commands.sweeps.saved import SavedJob, SavedSweep, decides_runs
from harness.core.checkpoints.folder import CheckpointFolder
from harness.errors import UserError
from harness.records.class_defaults import TAGGED, list_option_overrides
from harness.records.record import Record
from harness.runner.build import build_setup
from harness.runner.defaults.sibling import PROBLEM_GROUPS, format_sibling, list_outdated
from harness.settings.arguments import list_changed_overrides, read_setting_key, select_options
from harness.settings.default_problem import KERNEL_PROBLEM, LAYERED_PROBLEM, list_default_problems
from harness.settings.defaults import overlaps
from harness.settings.mistakes import MISTAKES

type Compose = Callable[[Sequence[str]], AbstractContextManager[DictConfig]]


class FinishedJob(NamedTuple):
    """A job that has finished, or will go on from a checkpoint, with the settings that its sweep gave it."""

    overrides: Sequence[str]
    folder: Path
    manifest: Mapping[str, Any]


class Siblings:
    """The finished jobs of a stored sweep.

    Args:
        compose: yields the configuration of a job with exactly these overrides.
    """

    def __init__(self, saved: SavedSweep, jobs: Sequence[SavedJob], compose: Compose) -> None:
        self._saved = saved
        self._jobs = jobs
        self._compose = compose
        self._nearest: dict[frozenset[str], FinishedJob] = {}  # by the overrides of a job, without its seed
        self._problems: dict[tuple[str, ...], str] = {}  # today's problem, by the options that a job names
        self._outdated: dict[Path, list[str]] = {}  # the results of `_list_outdated`, by the sibling's folder

    def name_problem(self, overrides: Sequence[str]) -> list[str]:
        """Return the override that gives a job its sibling's problem, if their default has changed; else []."""
        sibling = self._find_nearest(overrides)
        if sibling is None or "problem" in map(read_setting_key, overrides):
            return []
        stored = sibling.manifest["tags"][TAGGED.index("problem")]
        default = self._find_problem(sibling.overrides)
        if stored == default or default != self._find_problem(overrides):
            return []
        algorithms = [word for word in overrides if word.startswith("algorithm=")]
        if stored in (KERNEL_PROBLEM, LAYERED_PROBLEM) and set(algorithms) - set(sibling.overrides):
            # Of these two, a job takes the one that its own algorithm can train.
            stored = list_default_problems(algorithms[-1].partition("=")[2])[-1]
        return [f"problem={stored}"]

    def name_sibling(
        self, overrides: Sequence[str], find_settings: Callable[[Sequence[str]], Settings | None]
    ) -> list[str]:
        """Return the override that passes its sibling to a job, if that one has had other defaults; else [].

        Args:
            find_settings: returns the settings that a job has today; None if it cannot be built.
        """
        sibling = self._find_nearest(overrides)
        siblings_settings = find_settings(sibling.overrides) if sibling else None
        outdated = self._list_outdated(sibling) if sibling and siblings_settings else []
        if sibling is None or not outdated:
            return []
        differing = set(map(read_setting_key, set(overrides) ^ set(sibling.overrides)))
        if differing & {"experiment", "sweep"}:  # a preset may choose anything
            return []
        settings = find_settings(overrides)
        if settings and siblings_settings:
            differing.update(key.removesuffix("._target_") for key in list_differences(settings, siblings_settings))
        adapted = [key for key in sibling.manifest.get("suited", ()) if not overlaps(key, PROBLEM_GROUPS)]
        training = ["algorithm", *adapted]
        is_trained_alike = differing.isdisjoint(("algorithm", "problem"))
        if not is_trained_alike or any(overlaps(key, training) and overlaps(key, differing) for key in outdated):
            differing.update(training)
        return [format_sibling(sibling.folder, differing)]

    @cached_property
    def _by_row(self) -> dict[frozenset[str], FinishedJob]:
        """The first job with lasting settings for each set of overrides, apart from the seed."""
        by_row: dict[frozenset[str], FinishedJob] = {}
        entries = journal.read(self._saved.directory)
        for number, job in enumerate(self._jobs):
            row = drop_seed(job.overrides)
            status = entries[number].status if number in entries else "interrupted"
            folder = (self._saved.directory / (entries[number].folder if number in entries else job.folder)).resolve()
            goes_on = status == "interrupted" and CheckpointFolder(folder).latest()
            if row in by_row or not (status == "finished" or goes_on):
                continue
            with suppress(UserError):  # a job with `tracking=none` has no manifest
                finished = FinishedJob(job.overrides, folder, Record(folder).manifest())
                if "id" in finished.manifest and not self._was_changed_alone(finished):
                    by_row[row] = finished
        return by_row

    def _was_changed_alone(self, job: FinishedJob) -> bool:
        """Return whether a job was resumed without its sweep, and with other settings."""
        arguments = [self._saved.command.move_paths(word) for word in job.manifest.get("arguments", ())]
        changed = list_changed_overrides([*list_option_overrides(job.manifest), *job.overrides], arguments)
        return bool(job.manifest.get("changes")) or any(map(decides_runs, changed))

    def _find_nearest(self, overrides: Sequence[str]) -> FinishedJob | None:
        row = drop_seed(overrides)
        if row in self._by_row or not self._by_row:
            return self._by_row.get(row)

        def count_differences(other: frozenset[str]) -> tuple[bool, bool, int]:
            keys = set(map(read_setting_key, row ^ other))
            return "problem" in keys, "algorithm" in keys, len(keys)

        if row not in self._nearest:
            self._nearest[row] = self._by_row[min(self._by_row, key=count_differences)]
        return self._nearest[row]

    def _find_problem(self, overrides: Sequence[str]) -> str:
        """Return the problem that today's files choose for a job; "" if its options cannot be composed."""
        options = tuple(select_options(overrides))
        if options not in self._problems:
            self._problems[options] = ""
            with suppress(*MISTAKES), self._compose(options) as config:
                self._problems[options] = config.hydra.runtime.choices.get("problem")
        return self._problems[options]

    def _list_outdated(self, sibling: FinishedJob) -> list[str]:
        """Return the keys of the settings in which a job has had other defaults than it would get today."""
        if sibling.folder not in self._outdated:
            self._outdated[sibling.folder] = []
            overrides = [*sibling.overrides, *self.name_problem(sibling.overrides)]
            with suppress(*MISTAKES), self._compose(overrides) as config:  # the added job reports such a mistake
                self._outdated[sibling.folder] = list_outdated(config, build_setup(config), sibling.folder)
        return self._outdated[sibling.folder]


def drop_seed(overrides: Iterable[str]) -> frozenset[str]:
    """Return the overrides that decide a job's row."""
    return frozenset(word for word in filter(decides_runs, overrides) if read_setting_key(word) != "seed")
