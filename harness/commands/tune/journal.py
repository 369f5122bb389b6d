"""The results of a tuning's trials so far.

A search depends only on the results that it is sent. So a resumed search starts again, and looks up its finished trials
here.
"""

import json
import math
import os
import re
from dataclasses import asdict, fields, replace
from pathlib import Path
from typing import Any

from harness.commands.tune.cases import Case
from harness.commands.tune.folder import ARGUMENTS, MAY_CHANGE, read_mixed_loss
from harness.environment.json_lines import append_line, read_lines
from harness.errors import UserError, unwritable
from harness.records.canonical import to_json
from harness.records.dependencies import WrittenFiles
from harness.records.record import Record
from harness.settings.saved_command import SavedCommand
from harness.tuning.trials import Result, Trial

TRIALS = "trials.jsonl"


class Journal:
    """The results of all trials of a tuning, in a file.

    A trial is looked up by the fields in its line. A field that the line lacks has its default, and the location of the
    project does not count. A trial runs again if its line is damaged, or if its run folder is gone.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / TRIALS
        self._command = SavedCommand.read(folder, ARGUMENTS)  # the command that began the tuning, if it was saved
        self._results: dict[Trial, Result] = {}
        for trial, result in read_lines(self._path, _parse_line).entries:
            record = self._find_record(trial, result.record) if result.record else ""
            if record is not None:
                self._results[_drop_locations(trial)] = replace(result, record=record)

    def __len__(self) -> int:
        return len(self._results)

    def get(self, trial: Trial) -> Result | None:
        """Return the result of a trial, or None if it has not run."""
        return self._results.get(_drop_locations(self._restore_paths(trial)))

    def keep_definition(self, trial: Trial) -> Trial:
        """Return a trial that evaluates a loss which mixes means and sums as this tuning began: averaged, or pooled."""
        if self._command is None or not isinstance(trial.case, Case):
            return trial
        return replace(trial, case=replace(trial.case, mixed_loss=read_mixed_loss(self._path.parent)))

    def add(self, trial: Trial, result: Result) -> None:
        """Append a trial's result to the journal.

        Raises:
            UserError: if the file cannot be written.
        """
        trial = self._restore_paths(trial)
        self._results[_drop_locations(trial)] = result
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


def _drop_locations(trial: Trial) -> Trial:
    """Return a trial as a key that outlasts a move: without its folders, and the quotes that some paths need."""
    case = trial.case
    if not isinstance(case, Case):
        return trial
    overrides = tuple(re.sub("['\"]", "", word) for word in case.overrides if not word.startswith(MAY_CHANGE))
    return replace(trial, case=replace(case, overrides=overrides, config_dir=None, folder=Path(case.folder).name))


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
