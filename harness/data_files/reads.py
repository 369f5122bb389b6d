"""Records the files that a user's code imports, opens or lists, in this process and in its workers.

This module uses an audit hook (PEP 578), which belongs to the process and cannot be removed; hence the global state.
The hook is installed only when a setting names code from outside the project.
"""

import json
import math
import os
import sys
import tempfile
import time
from contextlib import suppress
from importlib.util import source_from_cache
from multiprocessing import util
from pathlib import Path
from types import FrameType

from harness.data_files.stamps import add_digest, file_stamp, has_digest, listing_stamp
from harness.environment.json_lines import parse_lines, write_line
from harness.environment.system import is_linux
from harness.libraries import LIBRARIES
from twinclock_imports import HOME, ROOT
from twinclock_imports.users_modules import is_ours

OWN = ("algorithms", "harness", "hardware")
_OWN_FOLDERS = tuple(f"{ROOT}/{package}/" for package in OWN)
_FINDERS = f"{HOME}/twinclock_imports/"  # the folder of Twinclock's own import hooks
VOLATILE = ("/proc/", "/sys/", "/dev/fd/", "/dev/std", "/dev/null")  # paths that begin like this are never recorded
_VARIABLE = "TWINCLOCK_READS"  # the environment variable that gives a worker the path of `_log`, and the `packages`
_KINDS = {  # whether each audit event reads a file or lists a folder
    "open": "file",
    "sqlite3.connect": "file",
    "ctypes.dlopen": "file",
    "os.listdir": "list",
    "os.scandir": "list",
}

packages: set[str] = set()  # the top-level packages that settings have named
_first: dict[str, str] = {}  # the first stamp (see `stamps.py`) of each entry, which is "file:PATH" or "list:PATH"
_digests_left = {"file": 16, "list": 4}  # only the first reads are hashed, since later ones may be those of timed steps
_log = -1  # the descriptor of a file to which this process and its workers append what they read
_log_name = ""  # only off Linux does that file keep its name, by which workers open it
_began_s = math.inf  # the `time.time` at which this process first turned to the user's code


def is_users(module: str) -> bool:
    """Return whether a dotted name belongs neither to this project, nor to torch, nor to Python."""
    return module.partition(".")[0] not in ("", "torch", *sys.stdlib_module_names) and not is_ours(module)


def watch(module: str) -> None:
    """Start recording the files that a module's package reads, and that any uninstalled code reads."""
    if is_users(module):
        packages.add(module.partition(".")[0])
        if _log < 0:
            _create_log()


def environment() -> dict[str, str]:
    """Return the environment variables with which a worker on this machine reports what it reads."""
    return {} if _log < 0 else {_VARIABLE: json.dumps([_log_name or f"/proc/{os.getpid()}/fd/{_log}", *packages])}


def report_to_parent() -> None:
    """Make this worker report what it reads, if its parent has asked for that."""
    if request := os.environ.pop(_VARIABLE, ""):
        path, *names = json.loads(request)
        packages.update(names)
        _start(path)


def first_stamps() -> dict[str, str]:
    """Return the stamp that each "kind:path" had when it was first seen. Call this while no worker runs."""
    if _log >= 0:
        content = os.pread(_log, os.fstat(_log).st_size, 0)
        for entry, stamp in parse_lines(content).entries:
            _first.setdefault(entry, stamp)
        os.ftruncate(_log, 0)
    return dict(_first)


def has_changed_since(time_s: float) -> bool:
    """Return whether a file or folder that the user's code has read is gone, or was written after a `time.time`."""
    for entry, stamp in first_stamps().items():
        try:
            has_changed = os.stat(entry.partition(":")[2]).st_ctime >= time_s
        except OSError:
            has_changed = bool(stamp)  # a path that was missing from the start has an empty stamp
        if has_changed:
            return True
    return False


def is_written_by_command(path: str) -> bool:
    """Return whether the user's code may have written a file in this command, even through native code."""
    try:
        return os.stat(path).st_ctime >= _began_s
    except OSError:
        return False


def _create_log() -> None:
    global _log_name, _began_s
    _began_s = time.time()
    with tempfile.NamedTemporaryFile(prefix="twinclock-reads-", delete=is_linux()) as file:
        _start(file.name)
    if not is_linux():
        _log_name = file.name
        util.Finalize(None, Path(file.name).unlink, kwargs={"missing_ok": True}, exitpriority=0)  # not in forks


def _start(path: str) -> None:
    global _log
    is_new = _log < 0
    _log = os.open(path, os.O_RDWR | os.O_APPEND)
    if is_new:
        sys.addaudithook(_record_event)


def _record_event(event: str, arguments: tuple) -> None:
    """Record the file or folder of an audit event, if the user's code has caused it. This is the audit hook."""
    if event not in _KINDS:
        return
    with suppress(OSError, TypeError, ValueError):  # for example, a file descriptor in place of a path
        path = os.path.abspath(os.fsdecode(arguments[0] or "."))
        if event == "open" and arguments[2] & (os.O_WRONLY | os.O_CREAT):  # the arguments are path, mode and flags
            return
        kind = _KINDS[event]
        path = source_from_cache(path) if path.endswith(".pyc") else path
        entry = f"{kind}:{path}"
        if entry not in _first and not path.startswith(VOLATILE) and _is_for_user(sys._getframe(1), path):
            _first[entry] = file_stamp(path) if kind == "file" else listing_stamp(path)
            if _digests_left[kind] > 0 and not path.startswith(LIBRARIES):
                _first[entry] = add_digest(_first[entry], entry)
                _digests_left[kind] -= has_digest(_first[entry])
            write_line(_log, json.dumps([entry, _first[entry]]))


def _is_for_user(frame: FrameType | None, path: str) -> bool:
    """Return whether the innermost caller outside of libraries is the user's code, or builds the user's objects."""
    while frame:
        module = str(frame.f_globals.get("__name__"))
        file = frame.f_code.co_filename
        package = module.partition(".")[0]
        if file.startswith(("<frozen importlib", _FINDERS)) and not path.endswith(".py"):
            return False  # the import system's search, or a library's own setup
        if module.startswith("wandb.sdk.data_types."):
            return False  # W&B reads back the picture that a metric is about to log
        if file.startswith(_OWN_FOLDERS):
            is_import = module == "harness.settings.build" and path.endswith(".py") and not path.startswith(LIBRARIES)
            return is_import or module.startswith(("harness.problems.users.custom", "harness.problems.streams"))
        if package in packages or not file.startswith((*LIBRARIES, _FINDERS)):
            return module != "__main__" or package in packages  # `__main__` may be run.py, which only calls Hydra
        frame = frame.f_back
    return not path.startswith(LIBRARIES)  # a thread pool may read on the user's behalf
