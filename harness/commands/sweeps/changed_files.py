"""Tells the user that code or data have changed since the finished jobs of a resumed sweep ran."""

import os
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from pathlib import Path

from harness.data_files.stamps import UNKNOWN, file_stamp, listing_stamp, tree_stamp
from harness.environment.hidden import scrubbed, unscrubbed
from harness.records.dependencies import read_stamps
from harness.records.places import Places
from harness.settings.folders import shown

MOST_NAMED = 3  # the most files that the note names


def explain_changed_files(folders: Sequence[Path], runs_dir: Path) -> str:
    """Return a sentence that names the files that have changed since the jobs in these folders ran, or ""."""
    take_stamp = cache(partial(_take_stamp, runs_dir=runs_dir))
    changed: set[Path] = set()
    for folder in folders:
        changed.update(_find_changed(folder, take_stamp))
    # A folder's stamp changes with each of its files, so the file is the better name.
    parents = {parent for path in changed for parent in path.parents}
    names = sorted(shown(path) for path in changed - parents)
    if not names:
        return ""
    files = ", ".join(names[:MOST_NAMED])
    if len(names) > MOST_NAMED:
        files += f" and {len(names) - MOST_NAMED} more"
    return scrubbed(
        f"{files} changed after finished jobs ran, and these jobs are not trained again: the comparison shows the "
        "versions in separate rows, and a new sweep without resume= trains all seeds with the new code and data"
    )


def _find_changed(folder: Path, take_stamp: Callable[[str, str], str]) -> Iterator[Path]:
    """Yield the files and folders whose stamps are no longer those that a job has recorded."""
    stamps = read_stamps(folder) or {}  # a job without the user's files has no list
    places = Places.of(folder, {})
    has_moved = os.path.realpath(places.folder) != os.path.realpath(places.now)
    for entry, stamp in stamps.items():
        kind, _, name = unscrubbed(entry).partition(":")
        if kind not in ("file", "list", "tree") or (kind == "tree" and stamp == UNKNOWN):  # a huge tree has no stamp
            continue
        path = places.found(name) if has_moved else Path(name)
        if path == Path(name):
            is_changed = take_stamp(kind, name) != stamp.removeprefix(UNKNOWN)
        else:  # Moving changes paths and time stamps. The first word of a file's stamp is its hash or its size.
            is_changed = kind == "file" and take_stamp(kind, str(path)).split()[:1] != stamp.split()[:1]
        if is_changed:
            yield path


def _take_stamp(kind: str, name: str, runs_dir: Path) -> str:
    if kind == "tree":
        return tree_stamp(name, skipped=os.path.abspath(runs_dir))
    return listing_stamp(name) if kind == "list" else file_stamp(name)
