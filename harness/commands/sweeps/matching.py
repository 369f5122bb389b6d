"""Finds the jobs of a saved sweep among those of the command that resumes or extends it.

Two jobs are the same if their overrides have the same values, or else if they have the same settings once they are
built. So a job that never typed `seed` is the one with `seed=0`. A job that cannot be built has only its overrides.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any

from hydra.core.override_parser.types import Quote, QuotedString
from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException

from harness.commands.sweeps.fitting import Fitted
from harness.commands.sweeps.saved import SavedJob, SavedSweep, decides_runs
from harness.commands.sweeps.typed_values import explain_lost_value, read_values
from harness.errors import UserError
from harness.records.canonical import digest
from harness.records.migrations.asked_settings import list_answers
from harness.records.record import Record, has_run
from harness.settings.defaults import ABSENT, written
from harness.settings.from_environment import is_hidden, mapped

Settings = Mapping[str, Any]  # values by their dotted keys


class Matcher:
    """Matches the jobs of a saved sweep with the combinations of a command.

    Args:
        sweep: the configuration of the sweep itself, which has the defaults of the swept settings.
        combinations: the jobs of the command.
        find_settings: returns the settings of the job with some overrides; None if it cannot be built.
    """

    def __init__(
        self,
        saved: SavedSweep,
        sweep: DictConfig,
        combinations: Sequence[Fitted],
        find_settings: Callable[[Sequence[str]], Settings | None],
    ) -> None:
        self._saved = saved
        self._sweep = sweep
        self._combinations = combinations
        self._find_settings = find_settings
        self._values = [read_values(combination.overrides) for combination in combinations]

    def match_jobs(self, jobs: Sequence[SavedJob], overrides: Sequence[str]) -> dict[int, int]:
        """Return the index of each saved job's combination, by the job's number.

        A job is left out if another one has taken its combination. That happens if the command repeats a value less
        often, or if the sweep has a job for each value of a setting that an option lacks.

        Raises:
            UserError: if the command, whose overrides are given, lacks one of the jobs.
        """
        by_values = _index_by_hash(self._values)
        typed_alike = [by_values.get(_hash_values(read_values(job.overrides))) for job in jobs]
        numbers: dict[int, int] = {}  # by the index of the combination
        # The jobs whose overrides are unchanged choose first.
        for number in sorted(range(len(jobs)), key=lambda number: typed_alike[number] is None):
            candidates = typed_alike[number] or self._find_equal(jobs[number])
            if not candidates:
                difference = explain_lost_value(self._saved.overrides, overrides)
                raise self._saved.refuse_extension(difference or f"its job {number} {self._explain(jobs[number])}")
            free = [index for index in candidates if index not in numbers]
            if free:
                numbers[free[0]] = number
        return {number: index for index, number in numbers.items()}

    @cached_property
    def _settings(self) -> list[Settings | None]:
        return [self._find_settings(combination.overrides) for combination in self._combinations]

    @cached_property
    def _by_settings(self) -> dict[str, list[int]]:
        return _index_by_hash(self._settings)

    @cached_property
    def _typed_keys(self) -> set[str]:
        return set[str]().union(*self._values)

    def _find_equal(self, job: SavedJob) -> list[int]:
        """Return the indices of the combinations that mean the same as a saved job, although their overrides differ."""
        settings = self._restore_settings(job)
        if settings is not None:
            return self._by_settings.get(_hash_values(settings), [])
        # The job cannot be built. Of the combinations that agree with it, take those that add the most default values.
        typed = read_values(job.overrides)
        recorded = self._read_record(job)
        by_score: dict[int, list[int]] = {}
        for index, values in enumerate(self._values):
            lacking = self._combinations[index].lacking
            if any(key not in lacking and values.get(key, ABSENT) != typed[key] for key in typed):
                continue
            added = values.keys() - typed.keys()
            if all(written(recorded, key) in (ABSENT, values[key]) for key in added):
                num_defaults = sum(written(self._sweep, key) == values[key] for key in added)
                by_score.setdefault(num_defaults, []).append(index)
        return by_score[max(by_score)] if by_score else []

    def _restore_settings(self, job: SavedJob) -> Settings | None:
        """Return a saved job's settings. Keys that only the new command types keep the job's recorded values."""
        runs_dir = [override for override in self._combinations[0].overrides if not decides_runs(override)]
        answers = list_answers(job.overrides, self._combinations[0].overrides)  # recorded values replace them below
        overrides = [*filter(decides_runs, job.overrides), *runs_dir, *answers]
        settings = self._find_settings(overrides)
        if settings is None:
            return None
        recorded = self._read_record(job)  # the defaults may have changed since the job ran
        for key in sorted((self._typed_keys & settings.keys()) - read_values(job.overrides).keys()):
            value = written(recorded, key)
            if value == settings[key] or is_hidden(value):
                continue
            if isinstance(value, str):
                overrides.append(f"{key}={QuotedString(value, Quote.single).with_quotes()}")
            elif isinstance(value, int | float | None) or (isinstance(value, list) and '"' not in json.dumps(value)):
                overrides.append(f"{key}={json.dumps(value)}")
        return self._find_settings(overrides)

    def _read_record(self, job: SavedJob) -> Mapping[str, Any]:
        """Return the configuration with which a job has run; it is empty if the job has not begun."""
        folder = self._saved.directory / job.folder
        with suppress(UserError, KeyError):
            if job.folder and has_run(folder):
                return dict(Record(folder).manifest()["config"])
        return {}

    def _explain(self, job: SavedJob) -> str:
        """Return words that say in which setting a saved job differs from the most similar combination."""
        typed = read_values(job.overrides)
        then = self._restore_settings(job)
        others = [settings for settings in self._settings if settings is not None]
        if then is None or not others:
            then = typed
            others = list(self._values)
        now = min(others, key=lambda other: len(list_differences(then, other)))
        keys = list_differences(then, now)
        if not keys:
            return "cannot be built as before"
        key = min(keys, key=lambda key: key not in typed and key not in self._typed_keys)  # typed keys cause the rest
        return f"has {_describe_value(then, key)} and this command has {_describe_value(now, key)}"


def read_settings(node: DictConfig, prefix: str = "") -> dict[str, Any]:
    """Return the resolved settings of a job by their dotted keys, without those that only say where it is stored."""
    settings = {}
    for name, value in node.items_ex(resolve=False):
        key = f"{prefix}{name!s}"
        if key in ("hydra", "runs_dir"):
            continue
        settings[key] = value
        with suppress(OmegaConfBaseException):  # a setting that nothing reads need not have a value
            if not (isinstance(value, str) and "${hydra:" in value):
                settings[key] = node[name]
            if isinstance(settings[key], DictConfig):
                settings |= read_settings(settings.pop(key), f"{key}.")
            elif OmegaConf.is_list(settings[key]):
                settings[key] = OmegaConf.to_container(settings[key], resolve=True)
    return settings


def _index_by_hash(jobs: Sequence[Settings | None]) -> dict[str, list[int]]:
    indices: dict[str, list[int]] = {}
    for index, settings in enumerate(jobs):
        if settings is not None:
            indices.setdefault(_hash_values(settings), []).append(index)
    return indices


def _hash_values(settings: Settings) -> str:
    """Return a hash of some settings, in which 1 and 1.0 are equal."""

    def spell(_: object, value: Any) -> str:
        return repr(int(value) if isinstance(value, float) and value.is_integer() else value)

    return digest(mapped(settings, spell))


def list_differences(then: Settings, now: Settings) -> list[str]:
    """Return the keys of the settings in which two jobs differ."""
    return [key for key in {**then, **now} if then.get(key, ABSENT) != now.get(key, ABSENT)]


def _describe_value(settings: Settings, key: str) -> str:
    if key not in settings:
        return f"no {key}"
    value = settings[key]
    return f"{key}={value if isinstance(value, str) else json.dumps(value, default=str)}"
