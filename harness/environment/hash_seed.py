"""Gives all processes of a command one hash seed, so that `list(set(names))` has the same order in each.

Python chooses the seed before it runs any code. So a command without PYTHONHASHSEED sets it, and starts Python again in
the same process, before the slow imports. It does not do so under a debugger or cProfile, or inside another program.
`harness/problems/sample_sketch.py` then notices if the data differ. This module imports nothing heavy.
"""

import os
import sys
from contextlib import suppress
from types import FrameType

VARIABLE = "PYTHONHASHSEED"
FIXED_SEED = "0"
# The variable is read now, since a user's `seed_everything` may set it later, which would reach only new processes.
_SEED = os.environ.get(VARIABLE) or FIXED_SEED


def get_seed_environment() -> dict[str, str]:
    """Return the environment variable that gives a new process the hash seed of this command."""
    return {VARIABLE: _SEED}


def fix_hash_seed(script: FrameType | None = None) -> None:
    """Start this command again with the fixed hash seed, unless it has a seed or cannot be repeated safely.

    Args:
        script: the frame of the command's script, which has done nothing yet; None for `python -m`.
    """
    is_watched = sys.gettrace() is not None or sys.getprofile() is not None
    is_embedded = script is not None and (script.f_back is not None or script.f_code.co_filename.startswith("<"))
    cannot_restart = is_watched or is_embedded or os.name != "posix"
    if os.environ.get(VARIABLE) or cannot_restart or sys.flags.ignore_environment:
        return
    command = [sys.executable, *sys.orig_argv[1:]]
    if _read_process_name() == os.path.basename(command[1]):  # `ps` is to show the script's name, as it did
        del command[0]
    with suppress(OSError):
        os.execve(command[0], command, os.environ | {VARIABLE: FIXED_SEED})


def _read_process_name() -> str | None:
    with suppress(OSError), open("/proc/self/comm", "rb") as file:
        return os.fsdecode(file.read().strip())
    return None
