"""Remembers the files that a user's code has not finished writing, so that no later run trains on one unawares.

A file is `INTERRUPTED` if an error passes through the `with` block that writes it, or through a function that still has
it open. A killed process can report nothing. So while it loads its data, it keeps a list of the files that it is
writing, which the next command finds. These are only `SUSPECTED`, since Python does not tell when it closes a file.
A file counts as unfinished only until it changes, and is never touched here.

Files that are appended to or written by native code are not seen. Neither is a kill on another host, or after the data
were loaded.

The audit hook of `reads` calls this module; hence the global state.
"""

import ast
import json
import linecache
import os
import traceback
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import CodeType, FrameType

from harness.data_files.cache_folder import cache
from harness.data_files.stamps import file_stamp
from harness.environment.json_lines import append_line, read_lines
from harness.environment.processes import find_open_files, has_ended

Calls = tuple[tuple[CodeType, int], ...]  # functions and their current lines, from the user's code inwards

# Each line of these two files has a path and a stamp.
INTERRUPTED = "interrupted.jsonl"
SUSPECTED = "files.jsonl"
_LISTS = {SUSPECTED: "writing", INTERRUPTED: "failed"}  # a process's list is named by this word, its host and its id

_last_opened: dict[Calls, tuple[str, str]] = {}  # the last path that these calls have opened, and its stamp before that
_open_files: _OpenFiles | None = None  # set only within `watch_writes`


class _OpenFiles:
    """The files that this process may be writing, with a copy on disk that outlasts a kill."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self._file = self._locate_list(SUSPECTED)
        self._paths: dict[str, int | None] = {}  # with the descriptor that each had when it was last seen open

    def update(self, opening: str | None = None) -> None:
        """Drop the files that have been closed, and add one that is about to be opened."""
        paths = {path: _find_descriptor(path, descriptor) for path, descriptor in self._paths.items()}
        paths = {path: descriptor for path, descriptor in paths.items() if descriptor is not None}
        if opening is not None:
            paths[opening] = None
        has_changed = paths.keys() != self._paths.keys()
        self._paths = paths
        if has_changed:
            self._save(paths)

    def close(self, unfinished: Collection[str]) -> None:
        """Keep only unfinished files that are still open in the list, since they change again when Python flushes."""
        still_open = [path for path in unfinished if _find_descriptor(path) is not None]
        if still_open:
            self._save(still_open)
            self._file.replace(self._locate_list(INTERRUPTED))
        else:
            self._file.unlink(missing_ok=True)

    def _locate_list(self, kind: str) -> Path:
        return _locate_folder() / f"{_LISTS[kind]} {os.uname().nodename} {self.pid}"

    def _save(self, paths: Iterable[str]) -> None:
        """Write the list. It is opened each time, since a user's thread may call this after `watch_writes` ends."""
        if not self._file.exists():
            self._file.parent.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(self._file, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.write(descriptor, f"{json.dumps(list(paths))}\n".encode())  # only the first line counts
        finally:
            os.close(descriptor)


@contextmanager
def watch_writes() -> Iterator[None]:
    """Run a block that loads a user's data, and remember the files that an error or a kill leaves unfinished."""
    global _open_files
    with suppress(OSError):
        _adopt_lists(SUSPECTED)
        _adopt_lists(INTERRUPTED)
    open_files = _open_files = _OpenFiles()
    unfinished: Collection[str] = ()
    try:
        yield
    except BaseException as error:
        unfinished = note_failure(error)
        raise
    finally:
        _open_files = None
        with suppress(OSError):
            open_files.close(unfinished)


def note_writing(path: str, frames: Iterable[FrameType]) -> None:
    """Note that the user's code is about to open a file to write it anew, in these frames from the outermost on."""
    _last_opened[tuple((frame.f_code, frame.f_lineno) for frame in frames)] = path, file_stamp(path)
    _update_open_files(path)


def note_reading() -> None:
    """Note that some file is about to be read, which is an occasion to see whether those being written are closed."""
    _update_open_files()


def note_failure(error: BaseException) -> set[str]:
    """Remember and return the files whose writing an error or its causes have interrupted."""
    paths = set()
    causes = [error]  # grows during the loop, along the chain of `__cause__`
    for cause in causes if _last_opened else ():
        failed = [(frame.f_code, line) for frame, line in traceback.walk_tb(cause.__traceback__)]
        for calls, (path, stamp) in list(_last_opened.items()):
            if _is_interrupted(path, calls, failed) and file_stamp(path) != stamp:  # `open` itself may have failed
                paths.add(path)
        if cause.__cause__ is not None and cause.__cause__ not in causes:
            causes.append(cause.__cause__)
    with suppress(OSError):
        _remember(paths, INTERRUPTED)
    return paths


def select_unfinished(paths: Collection[str], kind: str) -> list[str]:
    """Return those of some absolute paths that are `INTERRUPTED` or `SUSPECTED`, and have not changed since."""
    with suppress(OSError):
        entries = read_lines(_locate_folder() / kind).entries if paths else []
        return sorted({path for path, stamp in entries if path in paths and file_stamp(path) == stamp})
    return []


def _update_open_files(opening: str | None = None) -> None:
    open_files = _open_files  # another thread may end the block meanwhile
    if open_files is not None and open_files.pid == os.getpid():
        open_files.update(opening)


def _locate_folder() -> Path:
    return cache() / "unfinished"


def _remember(paths: Iterable[str], kind: str) -> None:
    for path in filter(os.path.isfile, paths):
        _locate_folder().mkdir(parents=True, exist_ok=True)
        append_line(_locate_folder() / kind, json.dumps([path, file_stamp(path)]))


def _adopt_lists(kind: str) -> None:
    """Remember the files in leftover lists: those of this host's ended processes, and of this one's earlier runs."""
    for file in _locate_folder().glob(f"{_LISTS[kind]} {os.uname().nodename} *"):
        pid = file.name.rpartition(" ")[2]
        if pid.isdecimal() and (int(pid) == os.getpid() or has_ended(int(pid))):
            with suppress(ValueError):
                _remember(json.loads(file.read_bytes().partition(b"\n")[0]), kind)
            file.unlink()


def _find_descriptor(path: str, likely: int | None = None) -> int | None:
    """Return a descriptor by which this process has a file open; None if it has none, or cannot list them."""
    with suppress(OSError):  # the file may be gone, or the process may have run out of descriptors
        status = os.stat(path)
        if likely is not None and _is_descriptor_for(likely, status):
            return likely
        return next((descriptor for descriptor in find_open_files() if _is_descriptor_for(descriptor, status)), None)
    return None


def _is_descriptor_for(descriptor: int, status: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), status)
    except OSError:
        return False


def _is_interrupted(path: str, opened: Calls, failed: list[tuple[CodeType, int]]) -> bool:
    """Return whether an error was raised after a file was opened and before it was closed, given the calls of both."""
    for start in range(len(failed)):  # the calls that opened the file may begin at any depth of the traceback
        for (code, opened_line), (failed_code, failed_line) in zip(opened, failed[start:], strict=False):
            if code is not failed_code:
                break
            if _closes_on_error(code, opened_line, failed_line):
                return True
            if opened_line != failed_line:  # the function had moved on, so the file counts only if it is still open
                if _find_descriptor(path) is not None:
                    return True
                break
    return False


def _closes_on_error(code: CodeType, opened_line: int, failed_line: int) -> bool:
    """Return whether a line lies in a `with` or a `try` whose end closes the file that another line has opened."""
    try:
        nodes = list(ast.walk(ast.parse("".join(linecache.getlines(code.co_filename)))))
    except SyntaxError:
        return False
    names = [node.targets[0] for node in nodes if isinstance(node, ast.Assign) and node.lineno == opened_line]
    for node in nodes:
        if not isinstance(node, ast.With | ast.Try) or not node.lineno <= failed_line <= (node.end_lineno or 0):
            continue
        if isinstance(node, ast.With):
            if node.lineno <= opened_line <= (node.items[-1].context_expr.end_lineno or 0):
                return True
        elif any(f"{ast.unparse(name)}.close()" in ast.unparse(end) for name in names for end in node.finalbody):
            return True
    return False
