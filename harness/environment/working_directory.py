"""The folder in which the user has typed the command. A resumed run may work in another one."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_left: dict[Path, Path] = {}  # maps each folder that `work_in` has entered to the folder of the command
_left_by_hydra: list[Path] = []  # has the project's folder while `hydra.job.chdir` keeps a run in its own


def project_folder() -> Path:
    """Return the working directory, or the one from before `hydra.job.chdir=true` changed it."""
    return _left_by_hydra[-1] if _left_by_hydra else Path.cwd()


def typed_in() -> Path:
    """Return the folder to which the paths in messages are relative."""
    here = project_folder()
    return _left.get(here, here)


def work_in(folder: Path) -> None:
    """Change the working directory, but not the folders from which modules are imported."""
    before = typed_in()
    sys.path[:] = map(os.path.abspath, sys.path)
    os.chdir(folder)
    _left[Path.cwd()] = before


@contextmanager
def remember_project_folder(folder: Path) -> Iterator[None]:
    """Let `project_folder` return the folder that Hydra has left, until the block ends."""
    _left_by_hydra.append(folder)
    try:
        yield
    finally:
        _left_by_hydra.pop()
