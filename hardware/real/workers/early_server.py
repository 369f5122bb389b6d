"""Brings a fork server that has started before the user's code up to date, when workers need it.

A user's module may set a variable that torch reads only at its import, such as TORCH_COMPILE_DISABLE. The workers then
need a new server.

The early server cannot know which libraries the user's modules will import. It gets their names in a file, and imports
them before its next fork. Otherwise each worker would have its own copy, which is 170 MB for scikit-learn.
"""

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from multiprocessing import util
from pathlib import Path
from typing import Any

from harness.environment.importing import import_without_collecting

_LATE_MODULES = "late_modules.txt"  # in the folder of the server's socket
# Twinclock, torch, scikit-learn and W&B set these variables by themselves. The server's imports do not depend on them.
_OPENMP_VARIABLES = ("KMP_DUPLICATE_LIB_OK", "KMP_INIT_AT_FORK")
_ROUTINE_PREFIXES = ("TWINCLOCK_", "CUDA_VISIBLE_DEVICES", "TORCHINDUCTOR_CACHE_DIR", "WANDB_", *_OPENMP_VARIABLES)
_early_variables: list[dict[str, str]] = []  # holds the early server's environment until workers need it; else empty


def note_early_server() -> None:
    """Note the variables with which the server has started, before the user's code can change them."""
    _early_variables[:] = [_read_variables()]


def take_early_server(server: Any, modules: Sequence[str]) -> None:
    """Let a `ForkServer` that has started early import these modules, or end it if a variable has changed since."""
    if not _early_variables or server._forkserver_pid is None:
        return
    if _early_variables.pop() == _read_variables():
        Path(util.get_temp_dir(), _LATE_MODULES).write_text("\n".join(modules), encoding="utf-8")
    else:
        os.kill(server._forkserver_pid, signal.SIGKILL)  # a normal exit would remove the folder of all sockets
        server._stop()


def import_late_modules(folder: str) -> None:
    """Import the modules that `take_early_server` has listed in the server's folder, if it has listed any."""
    file = Path(folder, _LATE_MODULES)
    if not file.exists():
        return
    modules = file.read_text(encoding="utf-8").split()
    file.unlink()
    for module in modules:
        with suppress(ImportError):  # `multiprocessing` ignores it in its own list too
            import_without_collecting(module)


def _read_variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith(_ROUTINE_PREFIXES)}
