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
INDUCTOR_VARIABLE = "TORCHINDUCTOR_CACHE_DIR"  # the server imports torch's compiler, which creates this folder
# These libraries do not initialize CUDA, so they are "safe" for the server to import, as Twinclock's own modules are.
LIBRARIES = ("twinclock", "torch", "numpy", "scipy", "sklearn", "pandas", "numba", "hydra", "omegaconf")
SERVER: Any = forkserver.ForkServer()


class _ForkedProcess(context.ForkServerProcess):
    """A process that `SERVER` forks."""

    def start(self) -> None:
        with _use_our_server():
            super().start()


class _Context(context.ForkServerContext):
    Process = _ForkedProcess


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
        spawn.get_preparation_data("fork server")  # only a check: raises in a worker that still imports the main script
    preloaded = _choose_preloads(modules) if is_linux() else []
    take_early_server(SERVER, preloaded)  # the server may have started before the user's code was imported
    first_modules = ["twinclock_imports.own_process", "hardware.real.workers.fork_server_preload"]
    SERVER.set_forkserver_preload([*first_modules, *preloaded])
    folder = util.get_temp_dir()
    server_variables = {
        **get_seed_environment(),
        FOLDER_VARIABLE: folder,
        INDUCTOR_VARIABLE: os.environ.get(INDUCTOR_VARIABLE, folder),
        "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)),
        "PYTORCH_NVML_BASED_CUDA_CHECK": "1",  # if a library checks for CUDA, forked workers can still use CUDA
        SAFE_VARIABLE: "1",  # otherwise modules in the current folder would take precedence
    }
    with _set_variables(server_variables):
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
    # A worker inherits the default start method, and would not know one that a library has added, such as "loky".
    if start_method not in (None, "fork", "forkserver", "spawn"):
        multiprocessing.set_start_method("spawn", force=True)
    try:  # `multiprocessing` has no argument for another server, so the function that reaches its own is replaced
        with patch(forkserver, "connect_to_new_process", SERVER.connect_to_new_process):
            yield
    finally:
        multiprocessing.set_start_method(start_method, force=True)


def _ensure_running() -> None:
    """Start the server with Ctrl-C blocked, since that signal would end its first imports with a traceback."""
    resource_tracker.ensure_running()  # starting this helper unblocks SIGINT, so it must not start with the server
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
        fix = "see what it printed, or run again if it was killed"
        raise WorkerFailed(f"the process that starts workers has ended: {fix}") from error


def _choose_preloads(modules: Sequence[str]) -> list[str]:
    """Return the safe modules among `modules`, and among the imports of the unsafe ones and of the main script."""
    unsafe = [name for name in ("__main__", *modules) if not _is_safe(name) and name in sys.modules]
    # A module's globals show what it has imported: each may be a module, or a function or class from a module.
    global_values = [value for name in unsafe for value in vars(sys.modules[name]).values()]
    origins = set[object]()  # the names of those modules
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
