"""Keeps a fork server that has started before the user's code apart from that code, until workers need it.

`multiprocessing` has one fork server for each process, and no public way to replace it. A dataset's own `Pool` must not
get ours, since it would hang on processes that ignore SIGTERM. A user's module may also set a variable that torch reads
only at its import, such as TORCH_COMPILE_DISABLE. The workers then need a new server.
"""

import multiprocessing
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from multiprocessing import forkserver
from typing import Any, NamedTuple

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


def take_early_server() -> None:
    """Give the early server to `multiprocessing`. End it instead if a variable has changed, or another server runs."""
    if not _waiting:
        return
    early = _waiting.pop()
    if _current._forkserver_pid is None and early.variables == _read_variables():
        vars(_current).update(vars(early.server))
    else:
        os.kill(early.server._forkserver_pid, signal.SIGKILL)  # a normal exit would remove the folder of all sockets
        early.server._stop()


def _read_variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith(_ROUTINE_PREFIXES)}
