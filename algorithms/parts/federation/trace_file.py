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

from harness.data_files.cells import folded
from harness.data_files.known_columns import KnownColumns, read_known_columns
from harness.errors import UserError

_UNIT = r"( ?time)?( ?[(\[]?(s|sec|seconds)[)\]]?)?"  # what may follow "begin" or "end", such as " time (s)"
_CLIENT = "(client|worker|rank|user)"
_COLUMNS = (f"{_CLIENT} ?(id)?", f"(begin|start|from){_UNIT}", f"(end|stop|to|until){_UNIT}")  # names in a header
_NO_SECONDS = re.compile(  # finds the name of a column that holds a duration, or a time in another unit than seconds
    r"""
    \b(duration|length)\b
    | \b(begin|start|end|stop|time)?
      ([mnuμ]s(ecs?)? | (milli|micro|nano)\ ?(s|secs?|seconds?)?
        | m | min(ute)?s? | h | hrs? | hours? | d | days? | weeks?)
      \b(?!.*\b(s|secs?|seconds)\W*$)  # start_of_day_s is in seconds
    """,
    re.VERBOSE,
)
_SHORTEST_S = 1e-6
_LATEST_S = 1e12


@dataclass(frozen=True)
class TraceFile:
    """The intervals of a file.

    Args:
        table: the file's rows, but only the first one of each client, since a trace is copied to all workers.
        owners: for each interval, the index in `table.rows` of its client's row, shape (intervals,).
        times_s: the begin and the end of each interval, shape (intervals, 2).
    """

    table: KnownColumns
    owners: np.ndarray
    times_s: np.ndarray

    def find_clients(self, find_client: Callable[[str], int | None], rule: str) -> np.ndarray:
        """Return the client of each interval, shape (intervals,). Refuse a cell that names no client.

        Args:
            find_client: returns the client that the first cell of a row names; None if the cell names no client.
            rule: the text of the error for such a row, such as "must begin with the number of a client".
        """
        clients = []
        for row in self.table.rows:
            client = find_client(row.cells[0])
            if client is None:
                raise self.table.make_error(row, rule)
            clients.append(client)
        return np.array(clients, dtype=float)[self.owners]

    def __deepcopy__(self, memo: dict) -> TraceFile:
        return self  # nothing changes it


def read_trace(path: str, field: str) -> TraceFile:
    """Return the intervals of a file that the setting `field` names.

    Raises:
        UserError: if the file cannot be read, has a bad line, or has no interval.
    """
    table = read_known_columns(path, field, _COLUMNS)
    if not table.rows:
        raise UserError(f"{field}={path} has no interval: add lines client,begin_s,end_s", field)
    if table.names and not all(map(str.isdecimal, table.names)):  # pandas writes "0,1,2" if columns have no names
        _check_header(table)
    times_s = table.parse_numbers(slice(1, 3))
    for row, (begin_s, end_s) in zip(table.rows, times_s.tolist(), strict=True):
        if len(row.cells) > 3 and not table.is_named:  # only a header can show which three cells are meant
            fix = "add a header such as index,client,begin_s,end_s"
            raise table.make_error(row, f"has {len(row.cells)} cells, but a trace needs 3: {fix}")
        if not (begin_s >= 0 and begin_s + _SHORTEST_S <= end_s <= _LATEST_S):
            rule = "must be client,begin_s,end_s with 0 <= begin_s <= end_s - 1e-6, such as 7,0.5,2.0"
            raise table.make_error(row, rule)
    # Keep only the first row of each client. Sort these rows as in the file, so that an error names the first bad line.
    client_cells = [row.cells[0] for row in table.rows]
    _, first_row_of_client, client_of_row = np.unique(client_cells, return_index=True, return_inverse=True)
    first_rows, owners = np.unique(first_row_of_client[client_of_row], return_inverse=True)
    return TraceFile(replace(table, rows=[table.rows[index] for index in first_rows]), owners, times_s)


def _check_header(table: KnownColumns) -> None:
    """Refuse a header that does not show which column has the clients, or whose times are not in seconds."""
    where = f"the header of {table.field}={table.path}"
    client, begin, end = map(_separate_words, table.names)
    if re.search(r"\bmax\b", end):  # as in "t_min,t_max", where "min" means a minimum, and not minutes
        begin = re.sub(r"\bmin\b", "", begin, count=1)
    for name, words in zip(table.names[1:], (begin, end), strict=True):
        if _NO_SECONDS.search(words):
            fix = "convert the times to a begin and an end in seconds, and name them begin_s and end_s"
            raise UserError(f"{where} has the column {name!r}: {fix}", table.field)
    _, begin_pattern, end_pattern = _COLUMNS
    has_time_names = re.fullmatch(begin_pattern, begin) and re.fullmatch(end_pattern, end)
    if not (has_time_names or re.match(_CLIENT, client)):  # if two columns are times, the third has the clients
        rule = "must show which column has the clients: name the columns client, begin_s and end_s"
        raise UserError(f"{where} {rule}, got {','.join(table.names)[:60]!r}", table.field)


def _separate_words(name: str) -> str:
    """Return the words of a column's name in lower case, with blanks between them.

    >>> [_separate_words(name) for name in ("startMs", "Begin_HR", "t0ms")]
    ['start ms', 'begin hr', 't0 ms']
    """
    return folded(re.sub(r"(?<=[a-z])(?=[A-Z])|(?<=\d)(?=[A-Za-z])", " ", name))
