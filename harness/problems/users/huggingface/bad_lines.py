"""Finds the line of a JSON Lines file on which `datasets` has failed, since its own error names none."""

import glob
import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from harness.data_files.unpacking import DAMAGE, unpacked
from harness.errors import UserError


@contextmanager
def naming_bad_lines(pattern: str, column: str) -> Iterator[None]:
    """Replace an error in this context by one that names a bad line, if a matching .jsonl file has one."""
    try:
        yield
    except Exception as error:
        for path in [Path(pattern)] if Path(pattern).is_file() else map(Path, sorted(glob.glob(pattern))):
            if ".jsonl" in path.suffixes and (fault := _find_first_fault(path, column)):
                raise UserError(f"problem.dataset={path} {fault}: correct or remove that line") from error
        raise


def _find_first_fault(path: Path, column: str) -> str:
    with suppress(UserError, *DAMAGE), path.open("rb") as packed, unpacked(packed) as file:
        for number, line in enumerate(file, start=1):
            if line.strip() and (fault := _describe_fault(line, column)):
                return f"has line {number}, which {fault}"
    return ""


def _describe_fault(line: bytes, column: str) -> str:
    try:
        record = json.loads(line.decode("utf-8-sig").rstrip())
    except UnicodeDecodeError:
        return "is not UTF-8"
    except json.JSONDecodeError as error:
        return f"is not JSON ({error.msg.removesuffix(' at')} at character {error.pos + 1})"
    if not isinstance(record, dict):
        return "is not a JSON object"
    return "" if isinstance(record.get(column), str | None) else f"has no text in the field {column}"
