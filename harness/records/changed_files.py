"""Finds the files that have changed since a run, a job or a tuning recorded their stamps, even if the project moved."""

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.data_files import reads
from harness.data_files.stamps import UNKNOWN, add_content, get_content, has_changed
from harness.environment.hidden import unscrubbed
from harness.records.dependencies import get_setting, is_path, read_stamps, stamp_entry
from harness.records.places import Places


@dataclass(frozen=True)
class ChangedFile:
    """A file or folder whose stamp is no longer the recorded one.

    Args:
        setting: the setting that names it as an input; "" for the other files of the user's code.
        is_edited: whether its content certainly differs. Otherwise it may have been only touched, copied or deleted, or
            the user's code may have written it.
    """

    path: Path
    setting: str
    is_edited: bool


class FileChanges:
    """Compares records with the files as they are now. It stamps each file once, however many records have it."""

    def __init__(self, runs_dir: Path) -> None:
        self._runs_dir = os.path.abspath(runs_dir)
        self._stamps: dict[tuple[str, bool], str] = {}

    def find(self, folder: Path, content: Mapping[str, Any]) -> list[ChangedFile]:
        """Return the changed files of the record in a folder; none if it has no stamps.

        Args:
            content: the record's manifest, which says where its project was.
        """
        places = Places.of(folder, content)
        has_moved = os.path.realpath(places.folder) != os.path.realpath(places.now)
        changed = []
        for entry, recorded in (read_stamps(folder) or {}).items():
            kind, _, name = unscrubbed(entry).partition(":")
            if not is_path(entry) or (kind == "tree" and recorded == UNKNOWN):  # a huge tree has no stamp
                continue
            path = places.found(name) if has_moved else Path(name)
            then = unscrubbed(recorded).removeprefix(UNKNOWN)
            now = self._stamp_once(f"{kind}:{path}", bool(get_content(then)))
            has_other_content = get_content(then) != get_content(now)
            if path == Path(name):
                is_changed = has_changed(then, now)
            else:  # Moving changes paths and time stamps. The first word of a file's stamp is its hash or its size.
                is_changed = has_other_content or (kind == "file" and then.split()[:1] != now.split()[:1])
            if is_changed:
                setting = get_setting(entry)
                is_output = not setting and reads.is_written_by_command(str(path))
                changed.append(ChangedFile(path, setting, has_other_content and path.exists() and not is_output))
        return changed

    def _stamp_once(self, entry: str, with_content: bool) -> str:
        key = entry, with_content
        if key not in self._stamps:
            stamp = stamp_entry(entry, self._runs_dir)
            if with_content and not get_content(stamp):
                stamp = add_content(stamp, entry.partition(":")[2], self._runs_dir)
            self._stamps[key] = stamp
        return self._stamps[key]
