"""The folder in which the user has typed the command. A resumed run may work in another one."""

import os
import sys
from pathlib import Path

_left: dict[Path, Path] = {}  # maps each folder that `work_in` has entered to the folder of the command


def typed_in() -> Path:
    """Return the folder to which the paths in messages are relative."""
    here = Path.cwd()
    return _left.get(here, here)


def work_in(folder: Path) -> None:
    """Change the working directory, but not the folders from which modules are imported."""
    before = typed_in()
    sys.path[:] = map(os.path.abspath, sys.path)
    os.chdir(folder)
    _left[Path.cwd()] = before
