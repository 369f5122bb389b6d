"""Files of token ids. They are read a window at a time, so they need not fit in memory.

| format | header | tokens |
|---|---|---|
| nanoGPT | none | uint16 |
| llm.c | 256 int32: 20240520, 1, the number of tokens, zeros | uint16 |
| llm.c for Llama 3 | 256 int32: 20240801, 7, the number of tokens, zeros | uint32 |
"""

import tempfile
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

import numpy as np

from harness.data_files.datasets import cache
from harness.errors import UserError

_HEADER_BYTES = 1024
_FORMATS = {20240520: (1, "<u2"), 20240801: (7, "<u4")}  # the version and the dtype for each magic number


class Shard(NamedTuple):
    """One file of tokens, which begin after `header_bytes`."""

    path: Path
    dtype: np.dtype
    header_bytes: int
    num_tokens: int


class Tokens:
    """The tokens of several files as one sequence."""

    def __init__(self, shards: Sequence[Shard]) -> None:
        self.shards = shards
        self._starts = [0, *accumulate(shard.num_tokens for shard in shards)]

    def __len__(self) -> int:
        return self._starts[-1]

    def read(self, start: int, stop: int) -> np.ndarray:
        """Return the tokens start .. stop - 1, as int64."""
        parts = []
        while start < stop:
            index = bisect_right(self._starts, start) - 1
            shard, count = self.shards[index], min(stop, self._starts[index + 1]) - start
            offset = shard.header_bytes + (start - self._starts[index]) * shard.dtype.itemsize
            parts.append(np.fromfile(shard.path, shard.dtype, count, offset=offset))
            start += count
        return np.concatenate(parts, dtype=np.int64)


def open_shard(path: Path) -> Shard:
    """Return the layout of a token file of nanoGPT or llm.c.

    Raises:
        UserError: if it cannot be read, is cut off, or has an unknown version.
    """
    try:
        size, header = path.stat().st_size, np.fromfile(path, "<i4", 3).tolist()
    except OSError as error:
        raise UserError(f"{path} cannot be read ({error.strerror}): name a readable file") from error
    if len(header) < 3 or header[0] not in _FORMATS:
        if size % 2:
            raise UserError(f"{path} has {size:,} bytes, and tokens have two each: fetch or convert it again")
        return Shard(path, np.dtype("<u2"), 0, size // 2)
    version, dtype = _FORMATS[header[0]]
    if header[1] != version:
        raise UserError(f"{path} has version {header[1]} of llm.c's format: convert it to version {version}")
    shard = Shard(path, np.dtype(dtype), _HEADER_BYTES, header[2])
    if size != _HEADER_BYTES + shard.num_tokens * shard.dtype.itemsize:
        raise UserError(f"{path} has {size:,} bytes, and its header counts {header[2]:,} tokens: fetch it again")
    return shard


def cached_shard(key: str, parts: Iterable[Sequence[int]]) -> Shard:
    """Return a token file in the user's cache. It is written from `parts` unless one with this key is there.

    Raises:
        UserError: if the cache cannot be written.
    """
    path, dtype = cache().absolute() / "tokens" / key, np.dtype("<u4")
    try:
        if not path.is_file():
            path.parent.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(prefix=".partial-", dir=path.parent) as folder:
                with Path(folder, key).open("wb") as file:
                    file.writelines(np.array(part, dtype).tobytes() for part in parts)
                Path(folder, key).replace(path)  # no reader sees half a file
    except OSError as error:
        fix = "free disk space, or set XDG_CACHE_HOME to another folder"
        raise UserError(f"tokens cannot be written to {path.parent} ({error.strerror}): {fix}") from error
    return Shard(path, dtype, 0, path.stat().st_size // dtype.itemsize)
