"""The local index of runs: finds a baseline that was run before, and a run by its id.

`<root>/index.jsonl` has one line per run. Any number of processes may append to it at once.
"""

import hashlib
import json
import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from harness.environment.json_lines import append_line, read_lines
from harness.errors import UserError, unwritable
from harness.records.canonical import digest, to_json
from harness.records.record import Record

logger = logging.getLogger(__name__)

BASELINES = "baselines"  # the folder, next to the index, of the runs that the harness starts itself


@dataclass(frozen=True)
class IndexEntry:
    """One line of the index.

    Args:
        key: identifies everything that decides the run's result, see `key`.
        directory: the folder of the run's record, relative to the folder of the index.
        created: the time of the run's creation, in ISO 8601 and UTC.
    """

    id: str
    key: str
    directory: str
    status: str
    name: str
    created: str


class RunIndex:
    """The index of the runs under the folder `root`, which is created when the first run is added."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.path = root / "index.jsonl"
        self._said_damaged = False  # whether the warning about damaged lines has been given

    def add(self, key: str, record: Record) -> None:
        """Append one run that has ended.

        Raises:
            UserError: if the index cannot be written.
        """
        line = to_json(asdict(self._make_entry(key, record)))
        try:
            self.root.mkdir(parents=True, exist_ok=True)
            append_line(self.path, line)
        except OSError as error:
            raise UserError(unwritable(self.path, error)) from error

    def find(self, key: str) -> Record | None:
        """Return the newest finished run with this key whose record can still be read."""
        entries = self.entries()
        # An extended run is valid only under its last key. Baselines are exempt: they are never extended, and a tuned
        # one has two keys.
        last_by_id = {entry.id: entry for entry in entries if not entry.directory.startswith(f"{BASELINES}/")}
        for entry in reversed(entries):
            if entry.key == key and entry.status == "finished" and last_by_id.get(entry.id, entry).key == key:
                record = self._record(entry)
                with suppress(UserError):  # the record was deleted: try an older one
                    if record.summary().get("run/status") == "finished":
                        return record
        return None

    def get(self, run_id: str) -> Record | None:
        """Return the run with this id, finished or not; None if the index does not have it."""
        for entry in reversed(self.entries()):
            if entry.id == run_id:
                return self._record(entry)
        return None

    def entries(self) -> list[IndexEntry]:
        """Return all runs, oldest first. Damaged lines are skipped, with one warning."""
        lines = read_lines(self.path, _parse_entry)
        if lines.damaged and not self._said_damaged:
            self._said_damaged = True
            logger.warning("%s: %d damaged line(s) left out", self.path, len(lines.damaged))
        return lines.entries

    def _make_entry(self, key: str, record: Record) -> IndexEntry:
        manifest = record.manifest()
        summary = record.summary()
        directory = os.path.relpath(record.directory, self.root)
        return IndexEntry(manifest["id"], key, directory, summary["run/status"], manifest["name"], manifest["created"])

    def _record(self, entry: IndexEntry) -> Record:
        return Record(self.root / entry.directory)


def key(parts: dict[str, Any]) -> str:
    """Return the identity of a result: two runs with equal keys can replace each other.

    Args:
        parts: everything that decides the result, in plain types: algorithm, problem, data, hardware, seed, budget,
            `code_digest`, and for a real run `manifest.host()`.
    """
    return digest(parts)


def code_digest(paths: Iterable[Path]) -> str:
    """Return a hash of Python files and folders of them, so that the results of older code are not reused."""
    hasher = hashlib.sha256()
    for path in paths:
        for file in sorted(path.rglob("*.py")) if path.is_dir() else [path]:
            content = file.read_bytes()
            hasher.update(f"{file.relative_to(path.parent).as_posix()} {len(content)}\n".encode() + content)
    return hasher.hexdigest()[:16]


@lru_cache(2**16)  # each job of a sweep reads the whole index several times
def _parse_entry(line: bytes) -> IndexEntry:
    return IndexEntry(**json.loads(line))
