"""Reads Parquet and JSON Lines into data frames. Nested objects become columns such as `address.town`."""

import io
import json
import re
from collections.abc import Iterable, Sequence
from itertools import chain
from pathlib import Path
from typing import Any

lazy import pandas as pd  # takes half a second, and workers get the parsed rows
lazy from pyarrow import ArrowException, parquet

from harness.data_files.cells import check_room
from harness.data_files.unpacking import DAMAGE, PARQUET, unpacked
from harness.errors import UserError

_CELL_BYTES = 100  # the memory of a cell while it is a Python object
_CHECKED_EVERY = 1 << 14  # the number of rows between two checks of free memory


def read_parquet(path: Path) -> pd.DataFrame | None:
    """Return the rows of a Parquet file, numbered from 1; None if the file has another format.

    Raises:
        UserError: if the file is damaged, or does not fit in memory.
    """
    try:
        with path.open("rb") as file:
            stream = unpacked(file, allowed=PARQUET)
            if not stream.peek(len(PARQUET)).startswith(PARQUET):
                return None
            content = io.BytesIO(stream.read())
    except DAMAGE:  # the text reader will report the damage
        return None
    try:
        shape = parquet.read_metadata(content)
        check_room(path, _CELL_BYTES * shape.num_rows * shape.num_columns)
        frame = pd.read_parquet(content, engine="pyarrow", dtype_backend="numpy_nullable", use_threads=False)
    except (ArrowException, OSError) as error:
        reason = " ".join(str(error).split()).partition(". ")[0]
        raise UserError(f"{path} cannot be read as Parquet ({reason}): fetch or convert it again") from error
    named_indices = [name for name in frame.index.names if name is not None and name not in frame.columns]
    frame = frame.reset_index(named_indices)  # they become ordinary columns
    object_columns = (column for _, column in frame.items() if column.dtype == object)
    if any(isinstance(cell, dict) for cell in chain.from_iterable(object_columns)):
        frame = pd.json_normalize(frame.to_dict("records"))
    return frame.set_axis(range(1, len(frame) + 1))


def is_json(path: Path, head: Sequence[str]) -> bool:
    """Return whether a file with these first lines is JSON Lines, or a JSON array of objects."""
    has_json_suffix = bool({".json", ".jsonl", ".ndjson"} & set(map(str.lower, path.suffixes)))
    # With such a suffix, any line may begin with [ or {. Without it, the file itself must begin with {" or [{".
    return bool(re.search(r"(?m)^\s*[\[{]" if has_json_suffix else r'^\s*(\[\s*)?\{\s*"', "".join(head[:10])))


def read_json(path: Path, head: Sequence[str], lines: Iterable[str]) -> tuple[pd.DataFrame, str]:
    """Return a file's objects, indexed from 1, and whether that index counts each "line" or each "row".

    `pandas.read_json` would round numbers, guess dates, and name no line in its errors.

    Raises:
        UserError: if a line is not a JSON object (the message names the first), or if the file does not fit in memory.
    """
    is_array = re.match(r"\s*\[\s*\{", "".join(head[:10]))  # an array is parsed as a whole, and JSON Lines one by one
    by_line = ((number, _parse_json(path, line, number)) for number, line in enumerate(lines, start=1) if line.strip())
    numbered_rows = enumerate(_parse_json(path, "".join(lines), first_line=1), start=1) if is_array else by_line
    counted = "row" if is_array else "line"
    rows = {}
    names = set[str]()
    for number, row in numbered_rows:
        if not isinstance(row, dict):
            raise UserError(f'{path} {counted} {number} is not a JSON object: write each row as {{"name": value, ...}}')
        rows[number] = row
        names.update(row)
        if len(rows) % _CHECKED_EVERY == 0:
            check_room(path, _CELL_BYTES * len(rows) * len(names))
    # With dtype object, integers stay integers next to missing values.
    flat = pd.DataFrame(list(rows.values()), dtype=object)
    is_nested = any(isinstance(cell, dict) for row in rows.values() for cell in row.values())
    return (pd.json_normalize(list(rows.values())) if is_nested else flat).set_axis(list(rows)), counted


def _parse_json(path: Path, text: str, first_line: int) -> Any:
    try:
        return json.loads(text.rstrip())
    except (ValueError, RecursionError) as error:
        line = first_line + getattr(error, "lineno", 1) - 1
        reason = getattr(error, "msg", "it is too long or deep")
        raise UserError(f"{path} line {line} is not JSON ({reason}): write one whole object in each line") from error
