"""Tells the user that code or data have changed since the finished jobs of a resumed sweep ran."""

from collections.abc import Sequence
from pathlib import Path

from harness.records.changed_files import FileChanges
from harness.runner.input_files import name_files


def explain_changed_files(folders: Sequence[Path], runs_dir: Path) -> str:
    """Return a sentence that names the files that have changed since the jobs in these folders ran, or ""."""
    changes = FileChanges(runs_dir)
    changed = []
    for folder in folders:
        changed += changes.find(folder, {})
    if not changed:
        return ""
    change = f"{name_files(changed)} changed after finished jobs ran, and these jobs are not trained again"
    fix = "a new sweep without resume= trains all seeds with the new code and data"
    return f"{change}: the comparison shows the versions in separate rows, and {fix}"
