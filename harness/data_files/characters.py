"""Converts the characters of a text to small integer ids, without the whole text in memory."""

from collections.abc import Iterable
from pathlib import Path

import numpy as np

from harness.data_files.kept import kept
from harness.data_files.text import pieces

_TYPES = (np.uint8, np.int16, np.int32)  # torch supports each of these dtypes too
_CHARACTERS = 0x110000  # the number of Unicode code points


def read(path: Path) -> np.ndarray:
    """Return the characters of a text file as ids, as `numbered` does.

    Raises:
        UserError: if the file cannot be read, or its encoding is unknown.
    """
    return kept(path, "characters", lambda path: {"numbers": numbered(pieces(path))})["numbers"]


def numbered(parts_of_text: Iterable[str]) -> np.ndarray:
    """Return each character's id: its index among the text's distinct characters, in Unicode order.

    >>> numbered(["ba", "cb"])
    array([1, 0, 2, 1], dtype=uint8)
    """
    first_ids = np.full(_CHARACTERS, -1, np.int32)  # characters are first numbered in order of appearance
    parts: list[np.ndarray] = []
    num_distinct = 0
    for piece in parts_of_text:
        codes = np.frombuffer(piece.encode("utf-32-le", "surrogatepass"), "<u4")
        new = np.unique(codes[first_ids[codes] < 0])
        first_ids[new] = np.arange(num_distinct, num_distinct + len(new))
        num_distinct += len(new)
        parts.append(first_ids[codes].astype(_choose_dtype(num_distinct)))
    code_points = np.flatnonzero(first_ids >= 0)
    sorted_ids: np.ndarray = np.empty(num_distinct, _choose_dtype(num_distinct))
    sorted_ids[first_ids[code_points]] = np.arange(num_distinct)
    numbers = np.empty(sum(map(len, parts)), sorted_ids.dtype)
    end = len(numbers)
    while parts:  # pop the parts, so that each is freed as soon as it is copied
        part = parts.pop()
        end -= len(part)
        numbers[end : end + len(part)] = sorted_ids[part]
    return numbers


def _choose_dtype(num_distinct: int) -> type:
    return next(dtype for dtype in _TYPES if num_distinct <= np.iinfo(dtype).max + 1)
