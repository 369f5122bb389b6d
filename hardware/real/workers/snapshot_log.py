"""Carries the snapshots of a worker process to its parent without waking it.

A parent that woke for every snapshot would take a core from the workers while their clock runs. So the worker appends
to shared memory, which the parent reads in pauses, and also after the worker was killed.
"""

import mmap
import os
import pickle
import struct
from collections.abc import Iterator
from contextlib import suppress

from hardware.real.cores.segment import Segment
from hardware.real.workers.messages import Observed
from harness.core.contract.observation import Note

_LENGTH = struct.Struct("q")  # each record is a pickle, preceded by its length


class SnapshotLog:
    """The snapshots and notes of one worker, in their order. One process appends, and another one reads."""

    def __init__(self) -> None:
        self._segment = Segment()
        self._offset = 0  # where this process writes or reads next

    def append(self, message: Observed | Note) -> None:
        """Add a snapshot or a note."""
        content = pickle.dumps(message)
        unwritten = memoryview(_LENGTH.pack(len(content)) + content)
        while unwritten:
            written = os.pwrite(self._segment.fd, unwritten, self._offset)
            self._offset = self._offset + written
            unwritten = unwritten[written:]

    @property
    def has_more(self) -> bool:
        """Whether a snapshot was added since the last `take`."""
        return os.fstat(self._segment.fd).st_size > self._offset

    def take(self) -> Iterator[Observed | Note]:
        """Yield the snapshots that were completely written since the last call, and free their memory."""
        descriptor = self._segment.fd
        first_page = self._offset // mmap.PAGESIZE * mmap.PAGESIZE
        end = os.fstat(descriptor).st_size
        while (begin := self._offset + _LENGTH.size) <= end:
            (length,) = _LENGTH.unpack(os.pread(descriptor, _LENGTH.size, self._offset))
            if begin + length > end:  # the worker has not finished writing this record
                break
            self._offset = begin + length
            yield pickle.loads(os.pread(descriptor, length, begin))
        if length_bytes := self._offset // mmap.PAGESIZE * mmap.PAGESIZE - first_page:  # the pages that are fully read
            # only Linux can free these pages
            with suppress(OSError, AttributeError), self._segment.map(length_bytes, first_page) as pages:
                pages.madvise(mmap.MADV_REMOVE)

    def close(self) -> None:
        """Free the memory."""
        self._segment.close()
