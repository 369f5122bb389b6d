"""Finds the files that have changed since a run, a job or a tuning recorded their stamps, even if the project moved."""

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.data_files import reads
from harness.data_files.stamps import UNKNOWN, has_other_content
from harness.environment.hidden import unscrubbed
from harness.records.dependencies import get_setting, has_entry_changed, is_path, read_stamps, stamp_again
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
    """Compares records with the files as they are now. Records with the same stamp of a file share the work."""

    def __init__(self, runs_dir: Path) -> None:
        self._runs_dir = os.path.abspath(runs_dir)
        self._stamps: dict[tuple[str, str], str] = {}  # the current stamps, by entry and recorded stamp

    def find(self, folder: Path, content: Mapping[str, Any]) -> list[ChangedFile]:
        """Return the changed files of the record in `folder`, whose manifest is `content`; none without stamps."""
        places = Places.of(folder, content)  # maps the recorded paths to today's, if the project has moved
        changed = []
        for entry, recorded in (read_stamps(folder) or {}).items():  # an entry is "kind:name"; see dependencies.py
            kind, _, name = unscrubbed(entry).partition(":")  # put back the environment's values that the record hides
            if not is_path(entry) or (kind == "tree" and recorded == UNKNOWN):  # a huge tree has no stamp
                continue
            path = places.follow(name)
            # If code or an input changed during the run, its record is UNKNOWN followed by the stamp from before.
            then = unscrubbed(recorded).removeprefix(UNKNOWN)
            now = self._stamp_once(f"{kind}:{path}", then)
            if has_entry_changed(entry, then, now, has_moved=path != Path(name)):
                setting = get_setting(entry)
                is_output = not setting and reads.is_written_by_command(str(path))
                is_edited = has_other_content(then, now) and path.exists() and not is_output
                changed.append(ChangedFile(path, setting, is_edited))
        return changed

    def _stamp_once(self, entry: str, then: str) -> str:
        if (entry, then) not in self._stamps:
            self._stamps[entry, then] = stamp_again(entry, then, self._runs_dir)
        return self._stamps[entry, then]
