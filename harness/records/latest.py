"""Finds the run that was begun last, which `twinclock show` takes by default."""

from pathlib import Path


def find_latest_run(working_directory: Path) -> Path | None:
    """Return the folder of the last single run in `runs/`, or None. Its name begins with its date and time."""
    manifests = working_directory.glob("runs/????-??-??/*/manifest.json")
    return max((manifest.parent for manifest in manifests), default=None)
