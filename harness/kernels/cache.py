"""The folder in which compiled kernels are kept between runs."""

import atexit
import os
import shutil
import tempfile
from pathlib import Path

VARIABLE = "NUMBA_CACHE_DIR"


def cache_folder() -> Path:
    """Return the folder that NUMBA_CACHE_DIR names, else one beside the source, else one in the user's own cache.

    If none of them is writable, it is a temporary folder that this process shares with its children, because numba
    refuses to import cached functions without one.
    """
    if VARIABLE in os.environ:
        return Path(os.environ[VARIABLE])
    user_cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "twinclock", "kernels")
    for folder in (Path(__file__).parent / "__pycache__", user_cache):
        if _can_write(folder):
            return folder
    os.environ[VARIABLE] = temporary = tempfile.mkdtemp(prefix="twinclock-kernels-")
    atexit.register(_remove, temporary, os.getpid())
    return Path(temporary)


def _can_write(folder: Path) -> bool:
    """Return whether a folder can be written or created."""
    existing = next((place for place in (folder, *folder.parents) if place.exists()), folder)
    return folder.is_absolute() and os.access(existing, os.W_OK)


def _remove(folder: str, owner_pid: int) -> None:
    if os.getpid() == owner_pid:  # a forked child inherits this exit handler
        shutil.rmtree(folder, ignore_errors=True)
