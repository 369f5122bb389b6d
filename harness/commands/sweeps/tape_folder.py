"""The hidden folder through which the jobs of a sweep pass tapes to each other. It ends with the command.

It has a file `waiting/<training>/<number>` for each job that shares its training and has not begun. So a job knows
whether a tape would be of use to any other.
"""

import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.records.stored_calibration import set_variable

VARIABLE = "TWINCLOCK_TAPES"  # the jobs find the folder here
PREFIX = ".tapes-"


@contextmanager
def open_tape_folder(directory: Path, keys: Mapping[int, str]) -> Iterator[None]:
    """Give the sweep in a directory its folder for this block. `keys` names the training of each job that uses it."""
    for leftover in directory.glob(f"{PREFIX}*"):  # a sweep that was killed has left it
        shutil.rmtree(leftover, ignore_errors=True)
    if not keys:
        yield
        return
    with TemporaryDirectory(prefix=PREFIX, dir=directory.absolute(), ignore_cleanup_errors=True) as folder:
        for number, training in keys.items():
            Path(folder, "waiting", training).mkdir(parents=True, exist_ok=True)
            Path(folder, "waiting", training, str(number)).touch()
        with set_variable(VARIABLE, Path(folder)):
            yield


def begin_job(number: int) -> Path | None:
    """Strike a job off those that wait, and return their folder; None if it shares its training with no other."""
    if VARIABLE in os.environ:
        for file in Path(os.environ[VARIABLE]).glob(f"waiting/*/{number}"):
            file.unlink()
            return file.parent
    return None
