"""Keeps a fork server that has started before the user's code apart from that code, until workers need it.

`multiprocessing` has one fork server for each process, and no public way to replace it. A dataset's own `Pool` must not
get ours, since it would hang on processes that ignore SIGTERM. A user's module may also set a variable that torch reads
only at its import, such as TORCH_COMPILE_DISABLE. The workers then need a new server.

The early server cannot know which libraries the user's modules will import. It gets their names in a file, and imports
them before its next fork. Otherwise each worker would have its own copy, which is 170 MB for scikit-learn.
"""

import multiprocessing
import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from multiprocessing import forkserver, util
from pathlib import Path
from typing import Any, NamedTuple

from harness.environment.importing import import_without_collecting

_LATE_MODULES = "late_modules.txt"  # in the folder of the server's socket
# Twinclock, torch, scikit-learn and W&B set these variables by themselves. The server's imports do not depend on them.
_ROUTINE_PREFIXES = (
    "TWINCLOCK_",
    "CUDA_VISIBLE_DEVICES",
    "TORCHINDUCTOR_CACHE_DIR",
    "KMP_DUPLICATE_LIB_OK",
    "KMP_INIT_AT_FORK",
    "WANDB_",
)


class _EarlyServer(NamedTuple):
    server: Any  # a `ForkServer`
    variables: dict[str, str]


_current: Any = forkserver._forkserver
_waiting: list[_EarlyServer] = []  # at most one


@contextmanager
def set_server_aside() -> Iterator[None]:
    """Keep a server that this block starts for `take_early_server`, and leave `multiprocessing` as it was before."""
    before = copy(_current)
    start_method = multiprocessing.get_start_method(allow_none=True)
    yield
    multiprocessing.set_start_method(start_method, force=True)
    if before._forkserver_pid is None and _current._forkserver_pid is not None:
        _waiting.append(_EarlyServer(copy(_current), _read_variables()))
        vars(_current).update(vars(before))


def take_early_server(modules: Sequence[str]) -> None:
    """Give the early server to `multiprocessing`. End it instead if a variable has changed, or another server runs.

    Args:
        modules: the modules that the server must have imported before it forks a worker.
    """
    if not _waiting:
        return
    early = _waiting.pop()
    if _current._forkserver_pid is None and early.variables == _read_variables():
        vars(_current).update(vars(early.server))
        Path(util.get_temp_dir(), _LATE_MODULES).write_text("\n".join(modules), encoding="utf-8")
    else:
        os.kill(early.server._forkserver_pid, signal.SIGKILL)  # a normal exit would remove the folder of all sockets
        early.server._stop()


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
