"""Tells versions of the user's code and data apart, by the stamps that each run records (`records/dependencies.py`).

Runs get the settings `algorithm.code_version`, `problem.code_version`, `problem.data_version`, `faults.trace_version`
and `hardware.measured_version`, which count from 1 in the order of time. They get them only where there are several
versions.

An input belongs to the group of the setting that names it. Any other file belongs to the algorithm if only the settings
of the algorithm, the hardware or the faults name it, or if it is code and the problem is built in. In doubt it belongs
to the problem, whose versions get separate tables. Hashes are compared between all runs, and time stamps only between
runs on the same host.

A data file that is saved again with the same content is no edit. Only time stamps show an edit of data in more than
100 files, or of a cache or another input that is written during the run. After such an edit, a resumed run only prints
a note.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import MEASURED_VERSION, TRACE_VERSION, VERSIONS
from harness.data_files.stamps import UNKNOWN, file_stamp, get_content, has_changed, has_whole_content, select_content
from harness.records import mixed_loss, stream_loss
from harness.records.dependencies import get_setting, is_code, is_path, read_stamps
from harness.records.places import Places

ALGORITHM_CODE = "algorithm.code_version"
PROBLEM_CODE = "problem.code_version"
PROBLEM_DATA = "problem.data_version"
CHANGED_FILES = "changed_files"  # a key of the manifest in memory: by setting, the files in which versions differ

_METHOD = ("algorithm", "hardware", "faults")  # the config groups whose files count as the algorithm's
_VERSION_OF_INPUTS = {  # by the group of the setting that names them; all others are the problem's data
    "algorithm": ALGORITHM_CODE,
    "hardware": ALGORITHM_CODE,
    "replay": ALGORITHM_CODE,
    "faults": TRACE_VERSION,
    "measured": MEASURED_VERSION,
}


class _File(NamedTuple):
    """The key under which the stamps of a file are compared.

    Args:
        kind: "code", "loss", "content" for the hash of an input, or the kind of dependency whose stamps are compared.
        scope: the host of time stamps, the setting that names an input, or "" for any other hash.
    """

    kind: str
    scope: str
    name: str


Stamps = dict[_File, set[str]]  # a stamp is a text that shows a file's state: a hash, time stamps, or both


@dataclass
class _Version:
    """Runs whose stamps agree, by their places in the list of all runs."""

    stamps: Stamps = field(default_factory=dict)
    places: list[int] = field(default_factory=list)

    def add(self, place: int, stamps: Stamps) -> None:
        """Add a run. A hash of a whole file replaces a partial one, with which an edited file would agree too."""
        self.places.append(place)
        for file, run_stamps in stamps.items():
            merged = self.stamps.get(file, set()) | run_stamps
            whole = set(filter(has_whole_content, merged))
            partial = {stamp for stamp in merged - whole if get_content(stamp)}
            self.stamps[file] = merged - {stamp for stamp in partial if _are_among({stamp}, whole)}

    def list_conflicts(self, stamps: Stamps) -> list[_File]:
        """Return the files that a run has seen in another state. A file that only one side has read does not count."""
        files = []
        for file, run_stamps in stamps.items():
            version_stamps = self.stamps.get(file, run_stamps)
            # Several files may have one name, such as __init__.py.
            if not (_are_among(run_stamps, version_stamps) or _are_among(version_stamps, run_stamps)):
                files.append(file)
        return files


def _are_among(stamps: set[str], others: set[str]) -> bool:
    """Return whether each of some stamps shows the same state of a file as one of the others."""
    return all(any(not has_changed(stamp, other) for other in others) for stamp in stamps - others)


def number_versions(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the same runs, with the versions of their code and data among their settings."""
    if len(runs) < 2:
        return list(runs)
    methods_modules = set()
    for run in runs:
        methods_modules |= _list_module_files(run, *_METHOD)
    # For each version setting and algorithm or problem, collect the runs' stamps by their places, the oldest first.
    histories: dict[tuple[str, str], dict[int, Stamps]] = {}
    for place in sorted(range(len(runs)), key=lambda place: str(runs[place].manifest.get("created"))):
        run = runs[place]
        for setting, stamps in _sort_stamps(run, methods_modules).items():
            options = {"algorithm": run.option, "problem": run.problem_option}
            histories.setdefault((setting, options.get(setting.partition(".")[0], "")), {})[place] = stamps
    numbered = list(runs)
    for (setting, _), history in histories.items():
        versions, files = _find_versions(history)
        if len(versions) == 1:
            continue
        names = _name_files(files)
        # A run that lacks all changed files gets no version if they are inputs. Code may read a file only at times.
        are_named = all(file.kind in ("content", "tree") for file in files)
        for number, version in enumerate(versions, start=1):
            for place in version.places:
                if files & history[place].keys() or not are_named:
                    numbered[place] = _add_version(numbered[place], setting, number, names)
    return numbered


def _find_versions(history: Mapping[int, Stamps]) -> tuple[list[_Version], set[_File]]:
    """Put each run into the newest version that it agrees with. Return the versions, and the files that differ."""
    versions: list[_Version] = []
    files: set[_File] = set()
    for place, stamps in history.items():
        for version in reversed(versions):
            conflicts = version.list_conflicts(stamps)
            if not conflicts:
                break
            files.update(conflicts)
        else:
            version = _Version()
            versions.append(version)
        version.add(place, stamps)
    return versions, files


def _name_files(files: set[_File]) -> list[str]:
    """Return the names of files. An input is named as it was typed, and not by its absolute path as well."""
    typed = tuple(f"/{PurePosixPath(file.name)}" for file in files if file.kind == "content")
    return sorted({file.name for file in files if file.kind == "content" or not file.name.endswith(typed)})


def _add_version(run: ComparedRun, setting: str, number: int, files: Sequence[str]) -> ComparedRun:
    manifest = dict(run.manifest)
    manifest[VERSIONS] = {**manifest.get(VERSIONS, {}), setting: number}
    manifest[CHANGED_FILES] = {**manifest.get(CHANGED_FILES, {}), setting: files}
    return run.changed(manifest=manifest)


def _sort_stamps(run: ComparedRun, methods_modules: set[str]) -> dict[str, Stamps]:
    """Return a run's stamps by the setting whose version they decide.

    Args:
        methods_modules: the module files that any run's algorithm names. The process of a sweep has loaded them all.
    """
    versions = ALGORITHM_CODE, PROBLEM_CODE, PROBLEM_DATA, TRACE_VERSION, MEASURED_VERSION
    by_setting: dict[str, Stamps] = {version: {} for version in versions}
    if definition := run.manifest.get(mixed_loss.KEY):
        loss = _File("loss", _read_value(run, "problem.loss"), "the evaluation of a loss of means and sums")
        by_setting[PROBLEM_CODE][loss] = {definition}
    if samples := run.manifest.get(stream_loss.KEY):
        loss = _File("loss", _read_value(run, "problem.dataset"), "the choice of a stream's samples for train/loss")
        by_setting[PROBLEM_CODE][loss] = {samples}
    recorded = read_stamps(run.directory)
    if recorded:
        _add_code_stamps(by_setting, run, recorded, methods_modules)
        _add_data_stamps(by_setting, run, recorded)
    return by_setting


def _add_code_stamps(
    by_setting: dict[str, Stamps], run: ComparedRun, recorded: Mapping[str, str], methods_modules: set[str]
) -> None:
    """Add the stamp of each Python file that a run has recorded to the code of the algorithm or of the problem."""
    sources = [entry for entry in recorded if is_code(entry)]
    problem_code = _select_files(sources, _list_module_files(run, "problem", "data", "timed_as"))
    method_code = _select_files(sources, _list_module_files(run, *_METHOD)) - problem_code
    any_method_code = _select_files(sources, methods_modules) - problem_code
    for entry in sources:
        is_of_other_method = entry in any_method_code - method_code
        if is_of_other_method and not (method_code and _may_be_imported(entry, sources, recorded)):
            continue
        is_method = entry in any_method_code or (bool(method_code) and not problem_code)
        stamps = by_setting[ALGORITHM_CODE if is_method else PROBLEM_CODE]
        # A file that was edited during the run counts with its first stamp. Without one, it is a version of its own.
        stamp = recorded[entry].removeprefix(UNKNOWN) or UNKNOWN
        stamps.setdefault(_File("code", "", PurePosixPath(entry).name), set()).add(stamp)


def _add_data_stamps(by_setting: dict[str, Stamps], run: ComparedRun, recorded: Mapping[str, str]) -> None:
    """Add the stamps of the inputs that a run's settings name, and of its other files and folders that are no code."""
    host = str(run.manifest.get("host", {}).get("name"))
    method_settings = _format_settings(run, *_METHOD)
    problem_settings = _format_settings(run, "problem", "data", "timed_as")
    working = None  # the run's working directory, which takes milliseconds to read
    for entry, stamp in recorded.items():
        kind, _, path = entry.partition(":")
        if setting := get_setting(entry):
            stamps = by_setting[_VERSION_OF_INPUTS.get(setting.partition(".")[0], PROBLEM_DATA)]
            first_stamp = stamp.removeprefix(UNKNOWN)
            stamps[_File("tree", host, path)] = {first_stamp}  # another run may have recorded this path as a tree
            typed_path = _read_value(run, setting) or path
            stamps.setdefault(_File("content", setting, typed_path), set()).add(select_content(first_stamp))
            continue
        if not is_path(entry) or path.endswith(".py") or stamp.startswith(UNKNOWN):
            continue
        name = path.rpartition("/")[2]
        is_method = name in method_settings and name not in problem_settings
        # Code also mentions folders that are no data, such as one for its figures.
        is_plain_folder = kind == "tree" and "." not in name
        if not is_plain_folder or is_method or name in problem_settings:
            stamps = by_setting[ALGORITHM_CODE if is_method else PROBLEM_DATA]
            stamps[_File(kind, host, path)] = {stamp}
            if get_content(stamp):
                stamps[_File(kind, "", path)] = {select_content(stamp)}
                working = working or Places.of(run.directory, run.manifest).working
                if Path(path).is_relative_to(working):  # a copy of the project has the file under the same name
                    stamps[_File("content", "", str(Path(path).relative_to(working)))] = {select_content(stamp)}


def _may_be_imported(entry: str, sources: Iterable[str], recorded: Mapping[str, str]) -> bool:
    """Return whether another Python file of a run may import a module: it names the module, or has changed since."""
    path = PurePosixPath(entry)
    module = path.parent.name if path.stem == "__init__" else path.stem
    for other in sources:
        if other == entry:
            continue
        file = Path(other.partition(":")[2])
        if not recorded[other] or file_stamp(str(file)) != recorded[other]:
            return True
        if re.search(rf"\b{re.escape(module)}\b".encode(), file.read_bytes()):
            return True
    return False


def _read_value(run: ComparedRun, setting: str) -> str:
    """Return the text of a dotted setting; "" if the run's configuration lacks it."""
    value: Any = run.config
    for name in setting.split("."):
        value = value.get(name) if isinstance(value, Mapping) else None
    return str(value or "")


def _format_settings(run: ComparedRun, *groups: str) -> str:
    return str([run.config.get(group) for group in groups])


def _list_module_files(run: ComparedRun, *groups: str) -> set[str]:
    """Return the endings of the files that the dotted names in some groups may mean, such as "/study/mine.py"."""
    endings = set()
    for dotted in re.findall(r"'([A-Za-z_][\w.]*)[.:]\w+'", _format_settings(run, *groups)):
        path = ""
        for part in dotted.split("."):
            path += f"/{part}"
            endings |= {f"{path}.py", f"{path}/__init__.py"}
    return endings


def _select_files(entries: Iterable[str], endings: set[str]) -> set[str]:
    suffixes = tuple(endings)
    return {entry for entry in entries if entry.endswith(suffixes)}
