"""Files of token ids. They are read a window at a time, so they need not fit in memory.

| format | header | tokens |
|---|---|---|
| nanoGPT | none | uint16, or 32 or 64 bits for a large vocabulary |
| NumPy | that of `numpy.save` | integers of any size |
| llm.c | 256 int32: 20240520, 1, the number of tokens, zeros | uint16 |
| llm.c for Llama 3 | 256 int32: 20240801, 7, the number of tokens, zeros | uint32 |
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

import numpy as np

from harness.data_files.cache_folder import cache
from harness.data_files.resumed_file import complete_file
from harness.environment.seals import has_seal, is_intact, seal_file
from harness.errors import UserError, find_remedy

_HEADER_BYTES = 1024
_FORMATS = {20240520: (1, "<u2"), 20240801: (7, "<u4")}  # the version and the dtype for each magic number
_RAW = {16: "<u2", 32: "<u4", 64: "<i8"}  # the dtype for each token size in bits
_LOOKED_AT_BYTES = 2**16  # the bytes inspected at each of three places in a file without a header

Part = Sequence[int] | Callable[[], Sequence[int]]  # a sequence of tokens, or a function that computes it


class TokenShard(NamedTuple):
    """One file of tokens, which begin after `header_bytes`."""

    path: Path
    dtype: np.dtype
    header_bytes: int
    num_tokens: int


class Tokens:
    """The tokens of several files as one sequence."""

    def __init__(self, shards: Sequence[TokenShard]) -> None:
        self.shards = shards
        self._starts = [0, *accumulate(shard.num_tokens for shard in shards)]

    def __len__(self) -> int:
        return self._starts[-1]

    def read(self, start: int, stop: int) -> np.ndarray:
        """Return the tokens start .. stop - 1, as int64."""
        parts = []
        while start < stop:
            index = bisect_right(self._starts, start) - 1
            shard = self.shards[index]
            count = min(stop, self._starts[index + 1]) - start
            offset = shard.header_bytes + (start - self._starts[index]) * shard.dtype.itemsize
            parts.append(np.fromfile(shard.path, shard.dtype, count, offset=offset))
            start += count
        return np.concatenate(parts, dtype=np.int64)


def open_shard(path: Path, bits: int | None = None) -> TokenShard:
    """Return the layout of a token file.

    Args:
        bits: the size of a token if the file has no header; None to detect the size from the ids.

    Raises:
        UserError: if the file cannot be read, is truncated, or has an unknown version.
    """
    try:
        size = path.stat().st_size
        header = np.fromfile(path, "<i4", 3).tolist()  # in llm.c's format: magic number, version, number of tokens
    except OSError as error:
        raise UserError(f"{path} cannot be read ({error.strerror}): name a readable file") from error
    if np.array(header, "<i4").tobytes().startswith(np.lib.format.MAGIC_PREFIX):
        return _open_numpy_shard(path)
    if len(header) < 3 or header[0] not in _FORMATS:  # the file has no header, as in nanoGPT
        raw = np.dtype(_RAW[bits or _detect_token_bits(path, size)])
        if size % raw.itemsize:
            fix = "fetch or convert it again, or set problem.token_bits"
            raise UserError(f"{path} has {size:,} bytes, and its tokens have {raw.itemsize} each: {fix}")
        return TokenShard(path, raw, header_bytes=0, num_tokens=size // raw.itemsize)
    magic_number, file_version, num_tokens = header
    version, dtype = _FORMATS[magic_number]
    if file_version != version:
        raise UserError(f"{path} has version {file_version} of llm.c's format: convert it to version {version}")
    shard = TokenShard(path, np.dtype(dtype), _HEADER_BYTES, num_tokens)
    if size != _HEADER_BYTES + shard.num_tokens * shard.dtype.itemsize:
        raise UserError(f"{path} has {size:,} bytes, and its header counts {num_tokens:,} tokens: fetch it again")
    return shard


def _detect_token_bits(path: Path, size: int) -> int:
    """Detect the token size in bits of a file without a header.

    The file is read as 16-bit halves. Ids are below 2^20, so in a file of wider ids every second half is below 16. It
    is even 0, unless the vocabulary exceeds 2^16, and then some lower halves are large. 16-bit text looks like neither.
    """
    last = max(0, size - _LOOKED_AT_BYTES)  # look at the start, the middle and the end, in whole groups of 8 bytes
    parts = [np.fromfile(path, "<u2", _LOOKED_AT_BYTES // 2, offset=start // 8 * 8) for start in (0, last // 2, last)]
    halves = np.concatenate([part[: len(part) // 4 * 4] for part in parts])
    halves[halves == 0xFFFF] = 0  # the upper halves of negative ids, which are refused later
    max_lower = halves[0::2].max(initial=0)
    max_upper = halves[1::2].max(initial=0)
    is_large_vocabulary = max_upper < 16 and max_lower >= 4096
    has_wide_ids = max_lower > 0 and (max_upper == 0 or is_large_vocabulary)
    if not has_wide_ids:
        return 16
    return 32 if halves.reshape(-1, 4)[:, 2:].any() else 64  # the upper four bytes of a 64-bit id are zero


def _open_numpy_shard(path: Path) -> TokenShard:
    fix = "save one array of integers, with one row after another"
    try:
        array = np.load(path, mmap_mode="r")
    except ValueError as error:
        raise UserError(f"{path} cannot be read ({error}): {fix}") from error
    if array.dtype.kind not in "iu" or not array.flags.c_contiguous:
        raise UserError(f"{path} has {array.dtype} in {'C' if array.flags.c_contiguous else 'Fortran'} order: {fix}")
    return TokenShard(path, array.dtype, array.offset, array.size)


def cached_shard(key: str, parts: Iterable[Part], most: int | None = None) -> TokenShard:
    """Return a token file in the user's cache. It is written from `parts` unless one with this key is there.

    A file that an earlier process has left half written is continued, and a damaged one is written again.

    Args:
        most: the number of tokens after which no further part is computed; None for all.

    Raises:
        UserError: if the cache cannot be written.
    """
    path = cache().absolute() / "tokens" / key
    dtype = np.dtype("<u4")

    def bytes_of(part: Part) -> bytes:
        return np.array(part() if callable(part) else part, dtype).tobytes()

    try:
        if not is_intact(path):
            if has_seal(path):  # it is damaged; a file without a checksum may be brand new
                path.unlink(missing_ok=True)
            most_bytes = None if most is None else most * dtype.itemsize
            complete_file(path, (partial(bytes_of, part) for part in parts), most_bytes)
            seal_file(path)
    except OSError as error:
        fix = f"{find_remedy(error)}set XDG_CACHE_HOME to another folder"
        raise UserError(f"tokens cannot be written to {path.parent} ({error.strerror}): {fix}") from error
    return TokenShard(path, dtype, header_bytes=0, num_tokens=path.stat().st_size // dtype.itemsize)
