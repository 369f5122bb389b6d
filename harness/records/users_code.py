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
    on_disk = {name: stamp(file)[:16] for name in earlier or () if (file := _find_on_path(name))}
    imported = {name: loaded_hash[:16] for name, (_, loaded_hash) in _list_imported().items()}
    return on_disk | imported  # an imported module counts as it was loaded, even if its file has changed since


def changed_files(recorded: Mapping[str, str]) -> list[Path]:
    """Return the files of the modules that have changed since `hashes` returned `recorded`."""
    imported = _list_imported()
    changed = []
    for name, recorded_hash in recorded.items():
        if name in imported:
            imported_file, loaded_hash = imported[name]
            if loaded_hash[:16] != recorded_hash:
                changed.append(imported_file)
        elif (file := _find_on_path(name)) and stamp(file)[:16] != recorded_hash:
            changed.append(file)
    return changed


def _list_imported() -> dict[str, tuple[Path, str]]:
    """Return the file and the hash of each of the user's modules, by a relative path such as "models/net.py"."""
    deepest_first = sorted({Path(os.path.abspath(folder)) for folder in sys.path}, key=lambda path: -len(path.parts))
    modules = {}
    for name, loaded_hash in sorted(users_sources().items()):
        file = Path(name)
        folder = next((parent for parent in deepest_first if file.is_relative_to(parent)), None)
        relative = file.relative_to(folder) if folder else Path(*file.parts[-2:])  # outside `sys.path`: FOLDER/FILE
        modules[str(relative)] = file, loaded_hash
    return modules


def _find_on_path(name: str) -> Path | None:
    files = (Path(folder, name).absolute() for folder in sys.path)
    return next(filter(Path.is_file, files), None)
