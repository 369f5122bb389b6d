"""Starts worker processes from a server that has imported torch and forks them.

The server lives as long as this process. It must find the same modules as this process, and the folder of its socket
must be removed even if this process is killed. It is not the default server of `multiprocessing`, since its children
ignore SIGTERM at first, and a dataset's own `Pool` would wait for them forever.

The server runs no module of a user and no unknown library: after a call such as `torch.cuda.is_available()` there, no
worker could use CUDA. Off Linux it does not import torch either, since macOS's own libraries do not survive a fork.
"""

import multiprocessing
import os
import signal
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from multiprocessing import context, forkserver, resource_tracker, spawn, util
from types import ModuleType
from typing import Any

from hardware.real.workers.early_server import take_early_server
from harness.environment.hash_seed import get_seed_environment
from harness.environment.patching import patch
from harness.environment.system import is_linux
from harness.errors import UserError, WorkerFailed
from twinclock_imports.users_modules import is_ours

FOLDER_VARIABLE = "TWINCLOCK_FORK_SERVER_FOLDER"  # tells the server the folder of its socket, which it removes at exit
SAFE_VARIABLE = "PYTHONSAFEPATH"
INDUCTOR_VARIABLE = "TORCHINDUCTOR_CACHE_DIR"  # torch's optimizers import its compiler, which creates a folder
# These libraries do not initialize CUDA, so they are "safe" for the server to import, as Twinclock's own modules are.
LIBRARIES = ("twinclock", "torch", "numpy", "scipy", "sklearn", "pandas", "numba", "hydra", "omegaconf")
SERVER: Any = forkserver.ForkServer()


class _Process(context.ForkServerProcess):
    """A process that `SERVER` forks."""

    def start(self) -> None:
        with _use_our_server():
            super().start()


class _Context(context.ForkServerContext):
    Process = _Process


def start_fork_server(modules: Sequence[str]) -> Any:
    """Start the fork server, unless it is running already.

    Args:
        modules: the modules to import before its first fork, so that no worker has to. In place of a user's module or
            the main script, the server imports only what that module has imported from Twinclock and `LIBRARIES`.

    Returns:
        its `multiprocessing` context.

    Raises:
        UserError: if the path of its socket would be too long for the system.
        RuntimeError: in a worker, if the main script starts a run whenever it is imported.
    """
    with _use_our_server():
        spawn.get_preparation_data("fork server")  # raises if this is a worker that is still importing the main script
    preloaded = _choose_preloads(modules) if is_linux() else []
    take_early_server(SERVER, preloaded)
    SERVER.set_forkserver_preload(
        ["twinclock_imports.own_process", "hardware.real.workers.fork_server_preload", *preloaded]
    )
    folder = util.get_temp_dir()
    with _set_variables(
        {
            **get_seed_environment(),
            FOLDER_VARIABLE: folder,
            INDUCTOR_VARIABLE: os.environ.get(INDUCTOR_VARIABLE, folder),
            "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)),
            "PYTORCH_NVML_BASED_CUDA_CHECK": "1",  # if a library checks for CUDA, forked workers can still use CUDA
            SAFE_VARIABLE: "1",  # otherwise modules in the current folder would take precedence
        }
    ):
        try:
            _ensure_running()
        except OSError as error:
            if "AF_UNIX" not in str(error):
                raise
            folder = tempfile.gettempdir()
            raise UserError(f"TMPDIR={folder} is too long for the path of a socket: set a shorter one") from None
    return _Context()


@contextmanager
def _use_our_server() -> Iterator[None]:
    """Run a block whose processes `SERVER` forks. Afterwards the user's code can still choose a start method."""
    start_method = multiprocessing.get_start_method(allow_none=True)
    if start_method not in (None, *multiprocessing.get_all_start_methods()):
        multiprocessing.set_start_method("spawn", force=True)  # a worker would inherit joblib's "loky", and lacks it
    try:
        with patch(forkserver, "connect_to_new_process", SERVER.connect_to_new_process):  # no argument names a server
            yield
    finally:
        multiprocessing.set_start_method(start_method, force=True)


def _ensure_running() -> None:
    """Start the server with Ctrl-C blocked, since that signal would end its first imports with a traceback."""
    resource_tracker.ensure_running()  # its start unblocks the signal
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        with _use_our_server():
            SERVER.ensure_running()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)


@contextmanager
def explained() -> Iterator[None]:
    """Explain the error that is raised if the fork server has ended."""
    try:
        yield
    except (EOFError, ConnectionError) as error:
        raise WorkerFailed(
            "the process that starts workers has ended: see what it printed, or run again if it was killed"
        ) from error


def _choose_preloads(modules: Sequence[str]) -> list[str]:
    """Return the modules to preload: the safe ones, and the safe direct imports of the rest and of the main script."""
    unsafe = [name for name in ("__main__", *modules) if not _is_safe(name) and name in sys.modules]
    global_values = [value for name in unsafe for value in vars(sys.modules[name]).values()]
    origins = set[object]()  # the names of the modules from which these values come
    for value in global_values:
        origins.add(value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", None))
    imported = sorted(name for name in origins if isinstance(name, str) and name in sys.modules)
    return [name for name in dict.fromkeys([*imported, *modules]) if _is_safe(name)]


def _is_safe(module: str) -> bool:
    return is_ours(module) or module.partition(".")[0] in LIBRARIES


@contextmanager
def _set_variables(extra: dict[str, str]) -> Iterator[None]:
    """Set environment variables for a block, so that a process that starts in it inherits them."""
    before = {name: os.environ.get(name) for name in extra}
    os.environ.update(extra)
    try:
        yield
    finally:
        for name, value in before.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value
