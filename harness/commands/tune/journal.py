"""The results of a tuning's trials so far.

A search depends only on the results that it is sent. So a resumed search starts again, and looks up its finished trials
here. Since the searches change between releases, `decided.py` reads what a tuning need not search for again.
"""

import json
import math
import os
import re
from dataclasses import asdict, replace
from pathlib import Path

from harness.commands.tune.cases import Case
from harness.commands.tune.folder import MAY_CHANGE, read_arguments
from harness.environment.json_lines import append_line, read_lines
from harness.errors import UserError, unwritable
from harness.records import mixed_loss, stream_loss
from harness.records.canonical import to_json
from harness.records.dependencies import WrittenFiles
from harness.records.migrations.asked_settings import list_answers
from harness.records.migrations.tunings import WEIGHS_REPLICAS, migrate_trial
from harness.records.record import Record
from harness.records.secret_values import hide_arguments
from harness.settings.arguments import of_hydra, read_setting_key
from harness.settings.folders import TUNING_FILE
from harness.settings.saved_command import SavedCommand
from harness.tuning.trials import Result, Trial, build_from

TRIALS = "trials.jsonl"


class Journal:
    """The results of all trials of a tuning, in a file.

    A trial is looked up by the fields in its line. A field that the line lacks has its default, and the location of the
    project does not count. A trial runs again if its line is damaged, or if its run folder is gone.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / TRIALS
        self._command = SavedCommand.read(folder, TUNING_FILE)  # the command that began the tuning, if it was saved
        self._saved = read_arguments(folder) if self._command else {}
        self._results: dict[Trial, Result] = {}  # in the order in which the trials have ended
        self._by_training: dict[Trial, list[Result]] = {}  # the same results, by their trials without a length
        self._without_folder: list[Trial] = []  # the trials whose run folders are gone
        for trial, result in read_lines(self._path, _parse_line).entries:
            record = self._find_record(trial, result.record) if result.record else ""
            if record is None:
                self._without_folder.append(self._make_key(trial))
            else:
                self._remember(self._make_key(trial), replace(result, record=record))

    def __len__(self) -> int:
        return len(self._results)

    def get(self, trial: Trial) -> Result | None:
        """Return the result of a trial, or that of a trial with another length to which it would add nothing."""
        key = self._make_key(self._restore_paths(trial))
        if key in self._results:
            return self._results[key]
        # A trial that was evaluated from its start and had no hurdle, as all of earlier releases, answers any race.
        whole = replace(key, stop_epochs=0.0, first_epochs=0.0, hurdle=None)
        for result in [*self._by_training.get(replace(key, stop_epochs=0.0), []), *self._by_training.get(whole, [])]:
            has_held_target = result.reached and not result.is_cut_short
            has_run_as_long = result.left < math.inf and result.spent_epochs >= trial.stop_epochs
            if has_held_target or has_run_as_long:
                return result
        return None

    def identify(self, case: Case) -> Case:
        """Return a case in the form in which `list_trials` has it."""
        key = self._make_key(self._restore_paths(Trial(case, (), 0, 0.0)))
        assert isinstance(key.case, Case)
        return key.case

    def list_trials(self) -> list[tuple[Trial, Result | None]]:
        """Return all trials that have ended. One whose run folder is gone has no result."""
        return [*self._results.items(), *((trial, None) for trial in self._without_folder)]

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

    def keep_definition(self, trial: Trial) -> Trial:
        """Return a trial that evaluates its loss and weights its shards as this tuning began."""
        if self._command is None or not isinstance(trial.case, Case):
            return trial
        case = replace(trial.case, mixed_loss=self._saved[mixed_loss.KEY], stream_samples=self._saved[stream_loss.KEY])
        return replace(trial, case=replace(case, weighs_replicas=self._saved[WEIGHS_REPLICAS]))

    def add(self, trial: Trial, result: Result) -> None:
        """Append a trial's result to the journal.

        Raises:
            UserError: if the file cannot be written.
        """
        trial = self._restore_paths(trial)
        self._remember(self._make_key(trial), result)
        try:
            append_line(self._path, to_json({**asdict(trial), "result": asdict(result)}))
        except OSError as error:
            raise UserError(unwritable(self._path, error)) from error
        # Note any data files that the trial has written, so that a resume does not take them for the user's edits.
        WrittenFiles(Record(self._path.parent)).mark()

    def _remember(self, key: Trial, result: Result) -> None:
        self._results[key] = result
        self._by_training.setdefault(replace(key, stop_epochs=0.0), []).append(result)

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
        answers = list_answers(self._saved.get("arguments", ()), case.overrides)
        relevant = hide_arguments(word for word in case.overrides if not (word.startswith(ignored) or word in answers))
        overrides = tuple(re.sub(r"""['"\\]""", "", word) for word in relevant)
        hidden = tuple(word for word in case.hidden if not of_hydra(word))
        case = replace(case, overrides=overrides, hidden=hidden, config_dir=None, folder=Path(case.folder).name)
        # All trials of a tuning agree in these two fields, and not all of its lines name them.
        return replace(trial, case=replace(case, stream_samples=stream_loss.FAIR, weighs_replicas=True))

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
    entry = migrate_trial(json.loads(line))
    trial = build_from(Trial, entry)
    if isinstance(entry["case"], dict):
        trial = replace(trial, case=build_from(Case, entry["case"]))
    return trial, build_from(Result, entry["result"])
