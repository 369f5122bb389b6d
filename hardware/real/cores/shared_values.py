"""Byte strings by key, in memory that the worker processes of a run share."""

import os
import struct

from hardware.real.cores.segment import Segment

_HEADER = struct.Struct("<qq")  # the lengths of a record's key and value, which follow it


class SharedValues:
    """One process's view of a log of records, in which the last record of a key counts.

    A value of unchanged length is overwritten in place. The caller holds a lock that excludes the other processes.
    """

    def __init__(self, segment: Segment) -> None:
        self._segment = segment
        self._extents: dict[str, tuple[int, int]] = {}  # the offset and length of each key's value
        self._end = 0  # the end of the records that this process has seen

    def put(self, key: str, value: bytes) -> None:
        """Set the value of a key."""
        self._read_headers()
        offset, length = self._extents.get(key, (0, None))
        if length != len(value):  # append a whole new record, with its header and key
            offset = self._end
            value = _HEADER.pack(len(key.encode()), len(value)) + key.encode() + value
        written = 0
        while written < len(value):  # one call moves at most 2 GiB
            written += os.pwrite(self._segment.fd, memoryview(value)[written:], offset + written)

    def get(self, key: str) -> bytes | None:
        """Return the value of a key; None if it has none."""
        self._read_headers()
        return self._read(*self._extents[key]) if key in self._extents else None

    def _read_headers(self) -> None:
        """Bring `_extents` up to date with the records that any process has appended meanwhile."""
        while header := self._read(self._end, _HEADER.size):
            key_bytes, value_bytes = _HEADER.unpack(header)
            key = self._read(self._end + _HEADER.size, key_bytes).decode()
            self._end += _HEADER.size + key_bytes + value_bytes
            self._extents[key] = self._end - value_bytes, value_bytes

    def _read(self, offset: int, length: int) -> bytes:
        data = b""
        while chunk := os.pread(self._segment.fd, length - len(data), offset + len(data)):
            data += chunk
        return data
