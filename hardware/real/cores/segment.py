"""Anonymous shared memory that disappears with the processes that use it.

A `memfd` has no name: nothing appears in /dev/shm, whose size limit does not apply, and the kernel frees the memory
when the last process that holds it has ended, killed or not.
"""

import mmap
import os
from multiprocessing.reduction import DupFd
from typing import Any

from hardware.memory_file import memory_file


class Segment:
    """Memory without a name, shared with the worker processes it is sent to. It begins as `size_bytes` zeros."""

    def __init__(self, size_bytes: int = 0) -> None:
        self.fd = -1  # `__del__` needs this attribute even if the next line fails
        self.fd = memory_file("twinclock")
        os.ftruncate(self.fd, size_bytes)

    def __reduce__(self) -> tuple:
        return _receive, (DupFd(self.fd),)  # the process that unpickles this gets a descriptor of the same memory

    def grow(self, length_bytes: int) -> int:
        """Append zeros, and return the offset at which they begin, a multiple of the page size."""
        offset = round_up(os.fstat(self.fd).st_size, mmap.PAGESIZE)
        os.ftruncate(self.fd, offset + length_bytes)
        return offset

    def append(self, data: memoryview) -> int:
        """Write bytes at the end, and return their offset, a multiple of 64. Only one writer at a time is allowed."""
        offset = written = round_up(os.fstat(self.fd).st_size, 64)
        while data:
            count = os.pwrite(self.fd, data, written)
            written = written + count
            data = data[count:]
        return offset

    def map(self, length_bytes: int | None = None, offset: int = 0, shared: bool = True) -> mmap.mmap:
        """Map part or all of the segment. Other processes see writes to the map only if `shared` is set."""
        length = os.fstat(self.fd).st_size - offset if length_bytes is None else length_bytes
        return mmap.mmap(self.fd, length, flags=mmap.MAP_SHARED if shared else mmap.MAP_PRIVATE, offset=offset)

    def reopen(self) -> Segment:
        """Open the same memory as a new file description, to which locks can belong. Only Linux can do that."""
        segment = Segment.__new__(Segment)
        segment.fd = os.open(f"/proc/self/fd/{self.fd}", os.O_RDWR | os.O_CLOEXEC)
        return segment

    def close(self) -> None:
        """Close the segment's file; existing maps stay valid."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1

    def __del__(self) -> None:
        self.close()


def round_up(count: int, multiple: int) -> int:
    """Round `count` up to a multiple of `multiple`.

    >>> round_up(65, 64)
    128
    """
    return (count + multiple - 1) // multiple * multiple


def _receive(handle: Any) -> Segment:
    segment = Segment.__new__(Segment)
    segment.fd = handle.detach()
    return segment
