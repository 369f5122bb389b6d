"""The hidden folder through which the jobs of a sweep pass tapes, which are recorded trainings. It ends with the jobs.

It has a file `waiting/<training>/<number>` for each job that shares its training and has not begun. So a job knows
whether a tape would be of use to any other.
"""

import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

from harness.records.stored_calibration import set_variable

VARIABLE = "TWINCLOCK_TAPES"  # the jobs find the folder here
PREFIX = ".tapes-"


@contextmanager
def open_tape_folder(directory: Path, keys: Mapping[int, str]) -> Iterator[None]:
    """Give the sweep in a directory its folder for this block. `keys` names the training of each job that uses it."""
    delete_tape_folders(directory)  # a sweep that was killed has left one
    try:
        with offer_tape_folder(directory, keys):
            yield
    finally:
        delete_tape_folders(directory)


@contextmanager
def offer_tape_folder(directory: Path, keys: Mapping[int, str]) -> Iterator[None]:
    """Make a folder for the jobs that start in this block. It stays, since jobs on Slurm outlive their command."""
    if not keys:
        yield
        return
    folder = Path(mkdtemp(prefix=PREFIX, dir=directory.absolute()))
    for number, training in keys.items():
        Path(folder, "waiting", training).mkdir(parents=True, exist_ok=True)
        Path(folder, "waiting", training, str(number)).touch()
    with set_variable(VARIABLE, folder):
        yield


def delete_tape_folders(directory: Path) -> None:
    """Delete the tapes of a sweep in which no job is running."""
    for folder in directory.glob(f"{PREFIX}*"):
        shutil.rmtree(folder, ignore_errors=True)


def begin_job(number: int) -> Path | None:
    """Delete a job's file in `waiting/<training>`, and return that folder; None if the job shares no training."""
    if VARIABLE in os.environ:
        for file in Path(os.environ[VARIABLE]).glob(f"waiting/*/{number}"):
            file.unlink()
            return file.parent
    return None
