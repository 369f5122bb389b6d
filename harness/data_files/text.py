"""Reads any text file: decompresses it, decodes it by its byte-order mark, and ends every line with \\n."""

import codecs
import io
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, NamedTuple

from harness.data_files.unpacking import DAMAGE, unpacked
from harness.errors import UserError

_MARKS = {  # the order matters: UTF-32's byte-order mark begins with UTF-16's
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_BLOCK = 1 << 20  # the characters per block, not counting the rest of its last line
_INVISIBLE = dict.fromkeys(map(ord, "\ufeff\u200b\u200e\u200f\x1a"))


def _decode_windows_1252(error: UnicodeError) -> tuple[str, int]:
    """Decode bytes that are not UTF-8 as Windows-1252, which Excel writes in western languages."""
    assert isinstance(error, UnicodeDecodeError)
    return error.object[error.start : error.end].decode("cp1252", "backslashreplace"), error.end


codecs.register_error("windows-1252", _decode_windows_1252)


class LineBlock(NamedTuple):
    """Whole lines of a file.

    Args:
        text: ASCII, with ? for all other characters; every line ends with a line feed.
        line: the number of the first line, from 1.
        share: the fraction of the file that has been read at the end of the block, in (0, 1].
    """

    text: bytes
    line: int
    share: float


def blocks(path: Path) -> Iterator[LineBlock]:
    """Yield the lines of a file of numbers, about a megabyte at a time.

    Raises:
        UserError: if the file cannot be read.
    """
    size = max(path.stat().st_size, 1)
    line = 1
    rest = ""
    with opened(path, errors="replace") as (file, text):
        while part := text.read(_BLOCK):
            whole, end, after = part.rpartition("\n")
            if not end:
                rest += part
                continue
            block = LineBlock((rest + whole + end).encode("ascii", "replace"), line, file.tell() / size)
            yield block
            line = line + block.text.count(b"\n")
            rest = after
    if rest:
        yield LineBlock(f"{rest}\n".encode("ascii", "replace"), line, 1.0)


def pieces(path: Path, report: Callable[[float], None] = lambda fraction: None) -> Iterator[str]:
    """Yield a whole text, about a million characters at a time.

    Args:
        report: is called with the fraction of the file that has been read.

    Raises:
        UserError: if the file cannot be read, or its encoding is unknown.
    """
    with opened(path, errors="strict") as (file, text):
        size = path.stat().st_size  # 0 for a pipe, which has no position
        while part := text.read(_BLOCK):
            yield part
            report(file.tell() / size if size else 0.0)


def read_lines(path: Path) -> Generator[str]:
    """Yield the lines of a table, without the invisible characters that editors and spreadsheets add.

    Raises:
        UserError: if the file cannot be read.
    """
    with opened(path, errors="windows-1252") as (_, text):
        for line in text:
            yield line if line.isascii() and "\x1a" not in line else line.translate(_INVISIBLE)


@contextmanager
def opened(path: Path, errors: str) -> Iterator[tuple[IO[bytes], io.TextIOWrapper]]:
    """Open a text file, and yield both the stored file and its decoded text.

    Args:
        errors: how to treat bytes that are not text, as in `open`.

    Raises:
        UserError: if the file cannot be read, even if that shows only inside the `with` block.
    """
    try:
        with path.open("rb") as file:
            stream = unpacked(file)
            yield file, io.TextIOWrapper(stream, _detect_encoding(stream.peek(4)), errors)
    except UnicodeDecodeError as error:
        fix = "save it as UTF-8, such as by `iconv -f WINDOWS-1252 -t UTF-8`"
        raise UserError(f"{path} cannot be read as text in {error.encoding} ({error.reason}): {fix}") from error
    except UserError as error:
        raise UserError(f"{path} {error}") from error
    except DAMAGE as error:
        raise UserError(f"{path} cannot be read ({error}): fetch or convert it again") from error


def _detect_encoding(head: bytes) -> str:
    for mark, encoding in _MARKS.items():
        if head.startswith(mark):
            return encoding
    if b"\x00" in head[:2]:  # Windows programs sometimes omit the byte-order mark
        return "utf-16-le" if head[1:2] == b"\x00" else "utf-16-be"
    return "utf-8"
