"""Turns the ranks' notes of `worker.measure` into columns of the history; see `worker/observing/curves.py`.

A row has the mean of all values that any rank has measured since the row before. A row that is written during the run
may lack the values of ranks that lag behind, so all rows get their means again when the run ends.
"""

import threading
from bisect import bisect_right, insort
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Any

from harness.core.contract.observation import MeasuredNote
from harness.records.metrics import Row, Summary, finite

RENAMED = "measured/"  # prefixes a key that the harness or an evaluation uses too
_RESERVED = ("progress/", "time/", "perf/", "run/", "target/", "speedup/")


class MeasuredColumns:
    """Collects the notes of a run's ranks, each with sums of measured values. Any thread may add a note."""

    def __init__(self, show_note: Callable[[str], None]) -> None:
        self._show_note = show_note
        self._lock = threading.Lock()
        self._samples: list[int] = []  # the keys of `_notes`, in ascending order
        self._notes: dict[int, dict[str, tuple[list[float], list[int]]]] = {}  # [samples][key]: ranks' sums and counts
        self._evaluated = {"train/loss", "stat/consensus_distance"}  # the keys that evaluations write
        self._columns: set[str] = set()  # the columns that measures have got so far
        self._shown: set[str] = set()  # the texts that the user has been shown

    def restart(self, sums: Iterable[Sequence[Any]]) -> None:
        """Replace all notes by those of a checkpoint, as `Counts.curves` has them."""
        self._samples = []
        self._notes = {}
        for samples, key, total, count in sums:
            self.add_note(MeasuredNote(samples, {key: (total, count)}))

    def add_note(self, note: MeasuredNote) -> None:
        """Keep a rank's note."""
        if note.notice:
            self._show_once(note.notice)
        with self._lock:
            if note.samples not in self._notes:
                insort(self._samples, note.samples)
            sums = self._notes.setdefault(note.samples, {})
            for key, (total, count) in note.sums.items():
                totals, counts = sums.setdefault(key, ([], []))
                totals.append(total)
                counts.append(count)

    def reserve_keys(self, keys: Iterable[str]) -> None:
        """Keep measures from replacing these metrics of an evaluation."""
        self._evaluated.update(keys)

    def average_between(self, before: Row, row: Row) -> Row:
        """Return each key's mean between the rows `before` and `row`. Means that are not finite are left out."""
        sums: dict[str, list[float]] = {}
        num_values: dict[str, int] = {}
        with self._lock:
            first = bisect_right(self._samples, before["progress/sample"])
            for samples in self._samples[first : bisect_right(self._samples, row["progress/sample"])]:
                for key, (totals, counts) in self._notes[samples].items():
                    sums.setdefault(key, []).extend(totals)
                    num_values[key] = num_values.get(key, 0) + sum(counts)
        means = {}
        for key in sorted(sums):
            # Sorting makes the last bits independent of the order in which notes have arrived.
            means[self._name_column(key)] = sum(sorted(sums[key])) / num_values[key]
        return finite(means)

    def fill_rows_(self, rows: Sequence[Row], is_evaluated: Callable[[Row], object]) -> None:
        """Write the final means into the rows. Unevaluated rows get none, so that a resume can recognize them."""
        for before, row in pairwise(rows):
            if self._notes and is_evaluated(row):
                row.update(self.average_between(before, row))

    def summarize(self, rows: Sequence[Row]) -> Summary:
        """Return the last value of each column, which the last row may lack."""
        last = {}
        for row in rows:
            for key in self._columns & row.keys():
                last[key] = row[key]
        return last

    def _name_column(self, key: str) -> str:
        column = key
        if key in self._evaluated or key.startswith(_RESERVED):
            column = RENAMED + key
            self._show_once(f"the curve of the algorithm's {key} is called {column}, since the harness uses that name")
        self._columns.add(column)
        return column

    def _show_once(self, text: str) -> None:
        if text not in self._shown:
            self._shown.add(text)
            self._show_note(text)
