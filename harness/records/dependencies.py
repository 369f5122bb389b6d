"""What a run depends on outside the project: the user's code, data files and environment variables.

A run's folder lists each dependency as "kind:name", with a stamp. The run can serve as a baseline only while no stamp
has changed. Comparisons tell versions apart by these stamps, and resumes find edits by them (`changed_files.py`).

| kind | name | stamp |
|---|---|---|
| input SETTING | a file or folder that Twinclock reads for a setting | time stamps, and a hash of the content |
| file | a module's file, or a file that the user's code opened | content of code, time stamps of data |
| list | a folder that it listed | names and time stamps of the entries |
| tree | a file, folder or pattern that is mentioned | names and time stamps of all files in it |
| module | a top-level module that is not installed | the place where it is found |
| variable | an environment variable that the code mentions | a hash of its value |

Content decides for the files that were hashed whole, and time stamps for the others (`data_files/stamps.py`).

In doubt a baseline is measured again, for example if one of its files changed during the run. So is one whose initial
loss differs from the run's. A change goes unnoticed if it keeps that loss and lies on a server, or in a file that only
native code opens and nothing mentions. A problem's `data_version()` covers such data.
"""

import gzip
import json
import os
import re
import sys
import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, fields, is_dataclass
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from harness.data_files import reads
from harness.data_files.stamps import (
    UNKNOWN,
    add_content,
    add_digest,
    file_stamp,
    get_content,
    has_changed,
    has_digest,
    input_stamp,
    joined,
    listing_stamp,
    tree_stamp,
)
from harness.environment.hidden import scrubbed, unscrubbed
from harness.libraries import FOLDERS, LIBRARIES
from harness.records.mentions import existing, texts_in, texts_in_source
from harness.records.places import Places
from harness.records.record import Record
from harness.records.users_data import select_data_files
from twinclock_imports import HOME

FILE = "dependencies.json.gz"
_INPUT = "input "
_PROJECT = (  # Twinclock's own code, which is no dependency
    *(f"{Path(__file__).parents[2] / name}/" for name in (*reads.OWN, "hydra_plugins", "twinclock_imports")),
    os.path.join(HOME, "twinclock.py"),
)
_loaded_stamp = cache(file_stamp)  # cached, since a process keeps the code that it has loaded


class Dependencies:
    """The dependencies of a run. Make this object before the run, so that edits during the run are noticed.

    Args:
        components: the run's problem, and its other components.
        runs_dir: the folder of results, which never counts as a dependency.
        inputs: the files that Twinclock reads for the run, each after the setting that names it.
    """

    def __init__(self, components: Sequence[Any], runs_dir: Path, inputs: Sequence[tuple[str, Path]] = ()) -> None:
        self._components = components
        self._runs_dir = os.path.abspath(runs_dir)
        for module in _list_users_modules(components):
            reads.watch(module)
        self.has_user_code = has_user_code(components)
        self._first: dict[str, str] = {}  # the stamp that each "kind:name" had at its first use
        self._input_trees = set()  # an input needs no second stamp for being mentioned
        for setting, path in inputs:
            entry = f"{_INPUT}{setting}:{os.path.abspath(path)}"
            if self._is_dependency(entry):
                self._first[entry] = self._stamp(entry)
                self._input_trees.add(f"tree:{os.path.abspath(path)}")
        self._collect()

    def keep_stamps(self, record: Record, settings: Collection[str]) -> None:
        """Give the inputs of some settings the stamps that they have in the record of a resumed run."""
        for stored_entry, stamp in (read_stamps(record.directory) or {}).items():
            entry = unscrubbed(stored_entry)
            if entry in self._first and get_setting(entry) in settings:
                self._first[entry] = unscrubbed(stamp).removeprefix(UNKNOWN)

    def write(self, record: Record) -> None:
        """Write the dependencies into a run's record."""
        stamps = self.list_stamps()
        if stamps or self.has_user_code:
            write_stamps(record, stamps)

    def list_stamps(self) -> dict[str, str]:
        """Return the stamps to record. One that has changed since its first use is marked unknown.

        A Python file or an input keeps its first stamp after that mark, since the run has used what it loaded first.
        """
        self._collect()
        opened = [entry.removeprefix("file:") for entry in self._first if entry.startswith("file:")]
        data_files = select_data_files(self._list_named_paths(), opened)
        stamps = {}
        for entry, first in self._first.items():
            kind, _, name = entry.partition(":")
            stamp = first
            if has_changed(first, stamp_again(entry, first, self._runs_dir)):
                stamp = UNKNOWN + first if is_code(entry) or get_setting(entry) else UNKNOWN
            elif kind in ("file", "tree") and name in data_files:
                stamp = add_content(first, name, self._runs_dir)
            elif name.startswith(LIBRARIES) and not has_digest(first):  # an installer may touch it without an edit
                stamp = add_digest(first, entry, self._runs_dir)
            stamps[scrubbed(entry)] = scrubbed(stamp)
        return stamps

    def changed(self, record: Record, in_doubt: bool = True, places: Places | None = None) -> list[str]:
        """Return the names of the dependencies that have changed since a recorded run.

        Args:
            in_doubt: whether a dependency counts as changed if its stamp is unknown, or if the project has moved.
            places: follows a move of the project, for a folder without a manifest.
        """
        stamps = read_stamps(record.directory)
        if stamps is None:
            may_have_dependencies = self._first or self.has_user_code
            return [str(record.directory / FILE)] if in_doubt and may_have_dependencies else []
        places = places if in_doubt else Places.of(record.directory, record.manifest())
        names = set()
        for stored_entry, stamp in stamps.items():
            entry = unscrubbed(stored_entry)
            is_changed = in_doubt if stamp.startswith(UNKNOWN) else self._differs(entry, unscrubbed(stamp), places)
            if is_changed:
                names.add(entry.partition(":")[2])
        return sorted(names)

    def _differs(self, entry: str, then: str, places: Places | None) -> bool:
        """Return whether a dependency differs from its recorded stamp `then`, or has changed during this run."""
        kind, _, name = entry.partition(":")
        current = f"{kind}:{places.follow(name)}" if places and is_path(entry) else entry
        now = stamp_again(current, then, self._runs_dir)
        if kind == "module":
            if not now:  # the code that will extend sys.path has not run yet
                return False
            if places and now == str(places.follow(then)):  # the module has only moved with the project
                then = now
        if has_entry_changed(entry, then, now, has_moved=current != entry):
            return True
        first = self._first.get(current, now)
        return has_changed(first, now) and has_changed(first, stamp_again(current, first, self._runs_dir))

    def _list_named_paths(self) -> set[str]:
        return set(existing(texts_in(list(map(asdict, self._components))), [Path()]))

    def _collect(self) -> None:
        """Give a first stamp to each dependency that the run has used or mentioned so far."""
        mentioned = {f"tree:{path}" for path in self._list_named_paths()}
        if self.has_user_code:
            first_stamps = reads.first_stamps()
            python_files = [entry.partition(":")[2] for entry in first_stamps if entry.endswith(".py")]
            sources = list(filter(_is_loose, python_files))
            first_stamps = dict(_stamp_loaded_code()) | first_stamps
            self._first |= {entry: stamp for entry, stamp in first_stamps.items() if self._is_dependency(entry)}
            mentioned |= set(_list_mentioned(self._components, sources))
        new = mentioned - self._first.keys() - self._input_trees
        entries = filter(self._is_dependency, new)
        self._first |= {entry: add_digest(self._stamp(entry), entry, self._runs_dir) for entry in entries}

    def _is_dependency(self, entry: str) -> bool:
        name = entry.partition(":")[2]
        ignored_prefixes = (*reads.VOLATILE, *_PROJECT, f"{self._runs_dir}/wandb/")
        return not f"{name}/".startswith(ignored_prefixes) and name != self._runs_dir

    def _stamp(self, entry: str) -> str:
        return stamp_entry(entry, self._runs_dir)


class WrittenFiles:
    """Marks the stamps of data files as unknown as soon as these are written during a run or a tuning.

    If the command is then killed, its resume does not take a log or a cache for an edit.
    """

    def __init__(self, record: Record) -> None:
        self._record = record
        self._stamps = read_stamps(record.directory) or {}
        hashed = [entry for entry, stamp in self._stamps.items() if get_content(stamp)]
        self._watched = [entry for entry in hashed if not get_setting(entry)]  # the user's data files, without inputs

    def mark(self) -> None:
        """Rewrite the record's stamps if the time stamps of a data file have changed."""
        written = []
        for entry in self._watched:
            if has_changed(self._stamps[entry], stamp_entry(unscrubbed(entry), os.devnull)):
                written.append(entry)
        if written:
            self._watched = [entry for entry in self._watched if entry not in written]
            self._stamps |= dict.fromkeys(written, UNKNOWN)
            write_stamps(self._record, self._stamps)


def stamp_entry(entry: str, runs_dir: str) -> str:
    """Return the stamp that a "kind:name" has now. The files in `runs_dir` do not count for a folder around it."""
    kind, _, name = entry.partition(":")
    if get_setting(entry):
        return input_stamp(name, skipped=runs_dir)
    if kind == "tree":
        return tree_stamp(name, skipped=runs_dir)
    if kind == "variable":
        return joined([os.environ[name]]) if name in os.environ else ""
    return {"module": _locate_module, "list": listing_stamp}.get(kind, file_stamp)(name)


def stamp_again(entry: str, earlier: str, runs_dir: str) -> str:
    """Return the stamp that a "kind:name" has now, with the hashes that a comparison with an earlier one needs."""
    stamp = stamp_entry(entry, runs_dir)
    if not is_path(entry) or get_setting(entry):
        return stamp
    if not has_changed(earlier, stamp):  # nothing was touched, so nothing is read
        return earlier
    if has_digest(earlier):
        stamp = add_digest(stamp, entry, runs_dir)
    return add_content(stamp, entry.partition(":")[2], runs_dir) if get_content(earlier) else stamp


def has_entry_changed(entry: str, then: str, now: str, has_moved: bool) -> bool:
    """Return whether a dependency has changed. Moving a file keeps the first word of its stamp: a hash or its size."""
    if has_moved and entry.startswith("file:") and then.split()[:1] != now.split()[:1]:
        return True
    return has_changed(then, now, has_moved)


def write_stamps(record: Record, stamps: Mapping[str, str]) -> None:
    """Write stamps by "kind:name" into the folder of a record."""
    record.attach(FILE, lambda path: path.write_bytes(gzip.compress(json.dumps(stamps).encode())))


def read_stamps(directory: Path) -> dict[str, str] | None:
    """Return the stamps in a run's folder by "kind:name"; None if the run has recorded none, or the file is damaged."""
    try:
        stamps = dict(json.loads(gzip.decompress((directory / FILE).read_bytes())))
    except OSError, EOFError, TypeError, ValueError, zlib.error:
        return None
    return {str(entry): str(stamp) for entry, stamp in stamps.items()}


def get_setting(entry: str) -> str:
    """Return the setting that names an input; "" for any other dependency."""
    kind = entry.partition(":")[0]
    return kind.removeprefix(_INPUT) if kind.startswith(_INPUT) else ""


def is_path(entry: str) -> bool:
    """Return whether a dependency is a file or a folder."""
    return entry.startswith(("file:", "list:", "tree:", _INPUT))


def is_code(entry: str) -> bool:
    """Return whether a dependency is a Python file, whose stamp is a hash of its content."""
    return entry.startswith("file:") and entry.endswith(".py")


@cache
def installed_packages() -> list[str]:
    """Return the name and version of every installed package, with the time of its installation."""
    folders = {*FOLDERS, *filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))}
    infos = (info for folder in folders for info in Path(folder).glob("*.*-info"))
    return sorted(f"{info.name} {file_stamp(str(info / 'RECORD'))}" for info in infos)


def users_sources() -> dict[str, str]:
    """Return the hashes of the user's Python files as this process and its workers have loaded them, by path."""
    stamps = dict(_stamp_loaded_code()) | reads.first_stamps() if reads.packages else {}
    files = {entry.removeprefix("file:"): stamp for entry, stamp in stamps.items() if is_code(entry)}
    return {file: stamp for file, stamp in files.items() if stamp and _is_loose(file)}


def has_user_code(components: Sequence[Any]) -> bool:
    """Return whether any of a run's components, of which the problem is the first, is not all built in."""
    return bool(_list_users_modules(components)) or components[0].runs_user_code


def _list_users_modules(components: Sequence[Any]) -> list[str]:
    modules: list[str] = []
    for component in components:
        modules += filter(reads.is_users, _list_modules(component))
    return modules


def _list_modules(component: Any) -> Iterator[str]:
    """Yield the modules of a component's class, of its parts, and of the imported classes that its settings name."""
    yield type(component).__module__
    for value in (getattr(component, setting.name) for setting in fields(component)):
        if is_dataclass(value):
            yield from _list_modules(value)
        for text in texts_in(value):
            module, _, name = text.replace(":", ".").rpartition(".")
            if module in sys.modules and hasattr(sys.modules[module], name):
                yield module


def _is_loose(file: str) -> bool:
    """Return whether a file belongs to no installed package, or to an editable one other than this project."""
    return os.path.isabs(file) and not file.startswith((*LIBRARIES, *_PROJECT))


def _list_module_files() -> Iterator[tuple[str, str]]:
    for name, module in list(sys.modules.items()):
        if isinstance(file := getattr(module, "__dict__", {}).get("__file__"), str):
            yield name, file


def _stamp_loaded_code() -> Iterator[tuple[str, str]]:
    """Yield (entry, stamp) for each loaded module that is not installed, or whose package a setting names."""
    for name, file in _list_module_files():
        package = name.partition(".")[0]
        if package in reads.packages or (_is_loose(file) and not name.startswith("__")):
            yield from ((f"file:{file}", _loaded_stamp(file)), (f"module:{package}", _locate_module(package)))


def _list_mentioned(components: Sequence[Any], sources: list[str]) -> Iterator[str]:
    """Yield an entry for each path and environment variable that the components or the user's code mention."""
    users_modules = set(_list_users_modules(components))
    settings = texts_in(list(map(asdict, components))) - {".", ".."}
    paths = set(existing(texts_in(components) - {".", ".."}, [Path()]))
    for file in {*sources, *(file for name, file in _list_module_files() if name in users_modules)}:
        texts = texts_in_source(file)
        variables = {text for text in texts if text in os.environ or re.fullmatch(r"[A-Z][A-Z\d_]+", text)}
        yield from (f"variable:{name}" for name in variables)
        values = {os.environ.get(name, "") for name in variables - {"HOME", "PWD", "TMPDIR"}}
        folders = [Path(), Path(os.path.expanduser("~")), *Path(file).parents[:2]]
        paths |= set(existing(texts | values | settings, folders))
    yield from (f"tree:{path}" for path in paths)


def _locate_module(module: str) -> str:
    try:
        spec = find_spec(module)
    except ImportError, ValueError:
        return ""
    if spec is None:
        return ""
    return spec.origin or next(iter(spec.submodule_search_locations or ()), "")
