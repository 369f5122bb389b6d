"""Keeps a resumed tuning from mixing trials from before and after an edit of a file that they read."""

import json
from collections.abc import Sequence
from pathlib import Path

from harness.commands.tune.cases import TuningRow
from harness.commands.tune.journal import Journal
from harness.errors import UserError
from harness.records.changed_files import FileChanges
from harness.records.dependencies import write_stamps
from harness.records.record import Record
from harness.runner.input_files import collect_dependencies, name_files
from harness.settings.folders import TUNING_FILE, shown


def check_files(rows: Sequence[TuningRow], folder: Path) -> list[str]:
    """Return a note if the trials' files have changed. Before the first trial, record their stamps for that check.

    Raises:
        UserError: if a file that the trials read has been edited since the first trial.
    """
    if not Journal(folder):
        stamps: dict[str, str] = {}
        for row in rows:
            stamps |= collect_dependencies(row.setup).list_stamps()
        write_stamps(Record(folder), stamps)
        return []
    content = json.loads((folder / TUNING_FILE).read_text(encoding="utf-8"))
    changed = FileChanges(Path(rows[0].setup.settings.runs_dir)).find(folder, content)
    edited = [file for file in changed if file.is_edited]
    if edited:
        fix = "undo the edit, or start a new tuning without resume="
        raise UserError(f"resume={shown(folder)} has trials from before an edit of {name_files(edited)}: {fix}")
    if not changed:
        return []
    fix = "if that changes a result, start a new tuning without resume="
    return [f"{name_files(changed)} changed after the tuning began, and its finished trials do not run again: {fix}"]
