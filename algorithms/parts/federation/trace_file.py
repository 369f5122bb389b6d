"""Reads a trace of availability from a text file that has an interval on each line.

    # a comment
    client,begin_s,end_s    a header, which may be left out
    7,0.5,2.0               a client, a rank or a user, and two times in seconds

`harness/data_files/known_columns.py` reads the rows.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np

from harness.data_files.known_columns import KnownColumns, read_known_columns
from harness.errors import UserError

_UNIT = r"( ?time)?( ?[(\[]?(s|sec|seconds)[)\]]?)?"
_COLUMNS = ("(client|worker|rank|user) ?(id)?", f"(begin|start|from){_UNIT}", f"(end|stop|to|until){_UNIT}")
_NO_SECONDS = re.compile(r"\b(duration|length|[mnuµ]s|(milli|micro|nano)seconds|min|minutes?|h|hours?|days?)\b")
_SHORTEST_S = 1e-6
_LATEST_S = 1e12


@dataclass(frozen=True)
class TraceFile:
    """The intervals of a file.

    Args:
        table: only the first row for each distinct first cell, since a trace is copied to all workers.
        owners: for each interval, the index of that row, shape (intervals,).
        times_s: the begin and the end of each interval, shape (intervals, 2).
    """

    table: KnownColumns
    owners: np.ndarray
    times_s: np.ndarray

    def find_clients(self, find_client: Callable[[str], int | None], rule: str) -> np.ndarray:
        """Return the client of each interval, shape (intervals,).

        Args:
            find_client: returns the client that a first cell names, or None.
            rule: what a line must have instead of a cell that names none.

        Raises:
            UserError: if a cell names no client.
        """
        clients = []
        for row in self.table.rows:
            client = find_client(row.cells[0])
            if client is None:
                raise self.table.make_error(row, rule)
            clients.append(client)
        return np.array(clients, dtype=float)[self.owners]

    def __deepcopy__(self, memo: dict) -> "TraceFile":
        return self  # nothing changes it


def read_trace(path: str, field: str) -> TraceFile:
    """Return the intervals of a file that the setting `field` names.

    Raises:
        UserError: if the file cannot be read, has a bad line, or has no interval.
    """
    table = read_known_columns(path, field, _COLUMNS)
    if not table.rows:
        raise UserError(f"{field}={path} has no interval: add lines client,begin_s,end_s", field)
    for name in filter(_NO_SECONDS.search, table.names[1:]):
        fix = "convert the times to a begin and an end in seconds, and name them begin_s and end_s"
        raise UserError(f"the header of {field}={path} has the column {name!r}: {fix}", field)
    times_s = table.parse_numbers(slice(1, 3))
    for row, (begin_s, end_s) in zip(table.rows, times_s.tolist(), strict=True):
        if len(row.cells) > 3 and not table.is_named:
            fix = "name all columns in a header, and three of them client,begin_s,end_s"
            raise table.make_error(row, f"has {len(row.cells)} cells, of which any three may be meant: {fix}")
        if not (begin_s >= 0 and begin_s + _SHORTEST_S <= end_s <= _LATEST_S):
            rule = "must be client,begin_s,end_s with 0 <= begin_s <= end_s - 1e-6, such as 7,0.5,2.0"
            raise table.make_error(row, rule)
    _, firsts, inverse = np.unique([row.cells[0] for row in table.rows], return_index=True, return_inverse=True)
    firsts, owners = np.unique(firsts[inverse], return_inverse=True)  # errors then name the earliest line
    return TraceFile(replace(table, rows=[table.rows[first] for first in firsts]), owners, times_s)
