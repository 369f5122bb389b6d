"""Lists the files that Twinclock itself reads for a run, so that each gets a stamp (`records/dependencies.py`).

A built-in component or part that reads a file names it in a field `path` or `test_path`. Calibrations and tables of
devices need no stamp, since their values are among a run's settings.
"""

import os
from collections.abc import Iterable, Iterator
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any

from harness.core.contract import interleaving
from harness.data_files.datasets import locate
from harness.environment.hidden import scrubbed
from harness.records.changed_files import ChangedFile
from harness.records.dependencies import Dependencies
from harness.runner.setup import Setup
from harness.settings.folders import shown
from harness.state.weights import files_of
from twinclock_imports.users_modules import is_ours

MOST_NAMED = 3  # the most files that a message names
PATH_FIELDS = ("path", "test_path")
READ_ONCE = ("weights.load", "measured.collectives", "measured.run")  # a resume has their values from its own folder


def collect_dependencies(setup: Setup) -> Dependencies:
    """Return the dependencies of a run, with the stamps that they have now."""
    parts = {"problem": setup.problem, "algorithm": setup.algorithm, "data": setup.data, "hardware": setup.hardware}
    components: dict[str, Any] = parts | {"faults": setup.settings.faults}
    if setup.timed_as is not None:
        components["timed_as"] = setup.timed_as
    inputs = list(_list_files_of_settings(setup))
    for group, component in components.items():
        inputs += _list_files_of_component(component, group)
    return Dependencies(list(components.values()), Path(setup.settings.runs_dir), inputs)


def name_files(files: Iterable[ChangedFile]) -> str:
    """Return the names of changed files for a message."""
    paths = {file.path for file in files}
    # A folder's stamp changes with each of its files, so the file is the better name.
    parents = {parent for path in paths for parent in path.parents}
    names = sorted(shown(path) for path in paths - parents)
    remainder = f" and {len(names) - MOST_NAMED} more" if len(names) > MOST_NAMED else ""
    return scrubbed(", ".join(names[:MOST_NAMED]) + remainder)


def _list_files_of_settings(setup: Setup) -> Iterator[tuple[str, Path]]:
    settings = setup.settings
    if settings.weights.file is not None:
        for file in files_of(settings.weights.file):
            yield "weights.load", file
    if settings.measured.collectives:
        yield "measured.collectives", Path(os.path.expanduser(settings.measured.collectives))
    if settings.measured.run:  # the run's other files change when it gets a new baseline
        yield "measured.run", Path(os.path.expanduser(settings.measured.run), "history.jsonl")
    if settings.replay:
        yield "replay", Path(settings.replay, interleaving.FILE)


def _list_files_of_component(component: Any, place: str) -> Iterator[tuple[str, Path]]:
    """Yield (setting, path) for a component's and its parts' files. Skip users' fields, which may name outputs."""
    for field in fields(component):
        value = getattr(component, field.name)
        setting = f"{place}.{field.name}"
        if is_dataclass(type(value)):
            yield from _list_files_of_component(value, setting)
        elif field.name in PATH_FIELDS and value and _is_built_in(component, field.name):
            yield setting, locate(str(value))


def _is_built_in(component: Any, name: str) -> bool:
    """Return whether one of this project's classes declares a component's field."""
    for base in type(component).__mro__:
        if is_ours(base.__module__) and name in getattr(base, "__dataclass_fields__", ()):
            return True
    return False
