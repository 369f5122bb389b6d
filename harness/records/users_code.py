"""Hashes the user's own modules, so that a resumed run can report that its code has changed."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path

from harness.data_files.stamps import stamp
from harness.records.dependencies import users_sources


def hashes(earlier: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return 16 digits of the hash of each module that this process and its workers have imported so far, by path.

    Args:
        earlier: the recorded hashes. Their modules are hashed again, even if they are not imported yet.
    """
    not_imported = {name: stamp(file)[:16] for name in earlier or () if (file := _find_on_path(name))}
    return not_imported | {name: content[:16] for name, (_, content) in _list_imported().items()}


def changed_files(recorded: Mapping[str, str]) -> list[Path]:
    """Return the files of the modules that have changed since `hashes` returned `recorded`."""
    imported = _list_imported()
    changed = []
    for name, then in recorded.items():
        if name in imported:
            imported_file, content = imported[name]
            if content[:16] != then:
                changed.append(imported_file)
        elif (file := _find_on_path(name)) and stamp(file)[:16] != then:
            changed.append(file)
    return changed


def _list_imported() -> dict[str, tuple[Path, str]]:
    """Return the files and hashes of the user's modules, by their paths in the nearest folder of `sys.path`."""
    folders = sorted({Path(os.path.abspath(folder)) for folder in sys.path}, key=lambda folder: -len(folder.parts))
    modules = {}
    for name, content in sorted(users_sources().items()):
        file = Path(name)
        folder = next((parent for parent in folders if file.is_relative_to(parent)), None)
        modules[str(file.relative_to(folder) if folder else Path(*file.parts[-2:]))] = file, content
    return modules


def _find_on_path(name: str) -> Path | None:
    files = (Path(folder, name).absolute() for folder in sys.path)
    return next(filter(Path.is_file, files), None)
