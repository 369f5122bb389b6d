"""Chooses the files of the user's code that are its data, so that their stamps get a hash of the content.

Only a different hash proves an edit. A file that is written while the command runs gets none, since it may be a log, a
cache or a copy that the code has made itself.
"""

import os
from collections.abc import Collection, Iterable
from pathlib import Path

from harness.data_files import reads
from harness.data_files.stamps import MOST_HASHED_FILES
from harness.environment.working_directory import project_folder
from harness.libraries import LIBRARIES

_CODE = (".py", ".so")
_SYSTEM = ("/etc/", "/usr/", "/run/secrets/")


def select_data_files(named: Collection[str], opened: Iterable[str]) -> set[str]:
    """Return at most `MOST_HASHED_FILES` data files, among them first those that settings name.

    Args:
        named: the absolute paths that settings name.
        opened: the absolute paths that the user's code has opened for reading.
    """
    files: set[str] = set()
    for path in [*sorted(named), *sorted(opened)]:
        if len(files) == MOST_HASHED_FILES:
            break
        if path.endswith(_CODE) or not os.path.isfile(path) or reads.is_written_by_command(path):
            continue
        if path in named or not _belongs_to_host(path):
            files.add(path)
    return files


def _belongs_to_host(path: str) -> bool:
    """Return whether a file is one that libraries read and that differs between hosts, such as ~/.netrc."""
    parts = Path(os.path.relpath(path, project_folder())).parts
    is_hidden = any(part.startswith(".") and part != ".." for part in parts)
    is_system_file = parts[0] == ".." and path.startswith(_SYSTEM)  # the project itself may lie in such a folder
    return is_hidden or path.startswith(LIBRARIES) or is_system_file
