"""The results of a tuning's trials so far.

A search depends only on the results that it is sent. So a resumed search starts again, and looks up its finished trials
here. It keeps its first rate, even if the default has changed.
"""

import json
import math
import os
import re
from collections.abc import Callable
from dataclasses import asdict, fields, replace
from pathlib import Path
from statistics import median_low
from typing import Any

from harness.commands.tune.cases import Case
from harness.commands.tune.folder import ARGUMENTS, MAY_CHANGE, read_arguments
from harness.environment.json_lines import append_line, read_lines
from harness.errors import UserError, unwritable
from harness.records import mixed_loss
from harness.records.canonical import to_json
from harness.records.dependencies import WrittenFiles
from harness.records.record import Record
from harness.settings.arguments import of_hydra, read_setting_key
from harness.settings.saved_command import SavedCommand
from harness.tuning.trials import RATE, Result, Search, Trial

TRIALS = "trials.jsonl"

type FindFirstRate = Callable[[float, Callable[[float], Search[Any]]], float]  # see `Journal.find_first_rate`


class Journal:
    """The results of all trials of a tuning, in a file.

    A trial is looked up by the fields in its line. A field that the line lacks has its default, and the location of the
    project does not count. A trial runs again if its line is damaged, or if its run folder is gone.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / TRIALS
        self._command = SavedCommand.read(folder, ARGUMENTS)  # the command that began the tuning, if it was saved
        self._saved = read_arguments(folder) if self._command else {}
        self._results: dict[Trial, Result] = {}  # in the order in which the trials have ended
        for trial, result in read_lines(self._path, _parse_line).entries:
            record = self._find_record(trial, result.record) if result.record else ""
            if record is not None:
                self._results[self._make_key(trial)] = replace(result, record=record)

    def __len__(self) -> int:
        return len(self._results)

    def get(self, trial: Trial) -> Result | None:
        """Return the result of a trial, or None if it has not run."""
        return self._results.get(self._make_key(self._restore_paths(trial)))

    def find_final_run(self, case: Case) -> tuple[Trial, Path] | None:
        """Return a trial of a row's case that has left a record, and its folder; None if there is none."""

        def identify(trial: Trial) -> set[str]:
            """Return a trial's overrides, without those that a tuning adds when it takes a target."""
            assert isinstance(trial.case, Case)
            return {word for word in trial.case.overrides if not word.lstrip("+").startswith(("target.", "budget."))}

        wanted = identify(self._make_key(self._restore_paths(Trial(case, (), 0, 0.0))))
        for trial, result in self._results.items():
            is_of_row = isinstance(trial.case, Case) and not trial.case.is_sequential
            if is_of_row and result.record and identify(trial) == wanted:
                return trial, Path(result.record)
        return None

    def find_first_rate(self, default: float, search_from: Callable[[float], Search[Any]]) -> float:
        """Return the learning rate at which a search has begun, or `default` if the journal shows no other.

        A search begins with trials around its first rate, so these are the earliest ones of their kind.
        """

        def list_first_rates(rate: float) -> set[float]:
            return {dict(trial.settings)[RATE] for trial in next(search_from(rate))}

        expected = list_first_rates(default)
        rates = self._list_rates_like(next(search_from(default))[0])
        num_known = len(expected.intersection(rates))
        earliest = rates[: len(expected)]
        if not rates or (num_known and expected.issuperset(rates[:num_known])):
            return default
        middle = median_low(earliest)
        return middle if list_first_rates(middle) == set(earliest) else default

    def _list_rates_like(self, trial: Trial) -> list[float]:
        """Return the rates of the trials that differ from one only in their rate, in the order of their ends."""
        key = self._make_key(self._restore_paths(trial))
        assert isinstance(key.case, Case)
        same_case = []
        twins = []  # a row on one worker and its baseline share their trials; see `repeats.py`
        for other in self._results:
            if (other.seed, other.stop_epochs) != (key.seed, key.stop_epochs) or not isinstance(other.case, Case):
                continue
            rate = dict(other.settings)[RATE]
            if other.case == key.case and dict(other.settings) == dict(key.settings) | {RATE: rate}:
                same_case.append(rate)
            elif other.case == replace(key.case, is_sequential=not key.case.is_sequential):
                twins.append(rate)
        return same_case or twins

    def keep_definition(self, trial: Trial) -> Trial:
        """Return a trial that evaluates a loss which mixes means and sums as this tuning began: averaged, or pooled."""
        if self._command is None or not isinstance(trial.case, Case):
            return trial
        return replace(trial, case=replace(trial.case, mixed_loss=self._saved[mixed_loss.KEY]))

    def add(self, trial: Trial, result: Result) -> None:
        """Append a trial's result to the journal.

        Raises:
            UserError: if the file cannot be written.
        """
        trial = self._restore_paths(trial)
        self._results[self._make_key(trial)] = result
        try:
            append_line(self._path, to_json({**asdict(trial), "result": asdict(result)}))
        except OSError as error:
            raise UserError(unwritable(self._path, error)) from error
        # Note any data files that the trial has written, so that a resume does not take them for the user's edits.
        WrittenFiles(Record(self._path.parent)).mark()

    def _restore_paths(self, trial: Trial) -> Trial:
        """Return a trial with the paths that the tuning began with, so that it is recognised after a project's move."""
        if self._command is None or not isinstance(trial.case, Case):
            return trial
        overrides = tuple(map(self._command.restore_paths, trial.case.overrides))
        return replace(trial, case=replace(trial.case, overrides=overrides))

    def _make_key(self, trial: Trial) -> Trial:
        """Return a trial without its folders, the quotes that some paths need, and the defaults that it has kept."""
        case = trial.case
        if not isinstance(case, Case):
            return trial
        has_named_problem = "problem" in map(read_setting_key, self._saved.get("arguments", ["problem"]))
        ignored = MAY_CHANGE if has_named_problem else (*MAY_CHANGE, "problem=")
        overrides = tuple(re.sub("['\"]", "", word) for word in case.overrides if not word.startswith(ignored))
        hidden = tuple(word for word in case.hidden if not of_hydra(word))
        case = replace(case, overrides=overrides, hidden=hidden, config_dir=None, folder=Path(case.folder).name)
        return replace(trial, case=case)

    def _find_record(self, trial: Trial, record: str) -> str | None:
        """Return where a trial's run folder is now; None if it is gone, or has no summary.

        A baseline lies outside the tuning's folder and is only read, so a copied tuning may use the original's.
        """
        if not isinstance(trial.case, Case):  # a trial's case may be any key, and only a `Case` has folders
            return record
        old_tuning_folder = Path(trial.case.folder).parent  # where the tuning was when the trial ran
        moved = os.path.abspath(self._path.parent / os.path.relpath(record, old_tuning_folder))
        candidates = [moved, record] if trial.case.is_sequential else [moved]
        return next((folder for folder in candidates if Path(folder, "summary.json").exists()), None)


def _parse_line(line: bytes) -> tuple[Trial, Result]:
    entry = json.loads(line)
    trial = _build_from(Trial, entry)
    if isinstance(entry["case"], dict):
        trial = replace(trial, case=_build_from(Case, entry["case"]))
    return trial, _build_from(Result, entry["result"])


def _build_from(cls: Any, entry: dict[str, Any]) -> Any:
    """Build a dataclass from those of its fields that a JSON object has."""
    return cls(**{field.name: _decode_value(entry[field.name]) for field in fields(cls) if field.name in entry})


def _decode_value(value: Any) -> Any:
    if isinstance(value, list):
        return tuple(map(_decode_value, value))
    return math.inf if value == "inf" else value
