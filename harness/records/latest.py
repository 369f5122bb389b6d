"""Finds the run or the sweep that was begun last, which `twinclock show` takes by default."""

from pathlib import Path


def find_latest_run(working_directory: Path) -> Path | None:
    """Return the folder of the last single run or sweep in `runs/`, or None. Its path has its date and time."""
    folders = {}  # by date and time
    for manifest in working_directory.glob("runs/????-??-??/*/manifest.json"):
        folders[f"{manifest.parent.parent.name}_{manifest.parent.name}"] = manifest.parent
    for sweep in working_directory.glob("runs/sweeps/????-??-??_*/sweep.json"):
        folders[sweep.parent.name] = sweep.parent
    return folders[max(folders)] if folders else None
