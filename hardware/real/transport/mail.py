"""Carries short notes between ranks, in order. Each pair of ranks has a ring buffer with one writer and one reader."""

import mmap
import struct
import time
from collections import deque

from hardware.real.cores.segment import round_up
from hardware.real.transport.doorbells import Doorbells, fence

Note = tuple[int, ...]  # six integers, whose meaning `messages.py` defines
_ENTRY = struct.Struct("8q")  # the time, the sender and the note: eight 64-bit words, which are one cache line
CAPACITY = 30  # the entries of a ring
_RING_BYTES = (CAPACITY + 2) * _ENTRY.size  # after the entries, the writer and the reader each have a cache line
# These are the indices of the words in those two lines, counted from the start of the ring.
_WRITTEN = CAPACITY * 8  # the number of entries that were ever written
_READ = _WRITTEN + 8  # the number of entries that were ever read
_SIGN = _READ + 1  # a number from the reader, by which `messages.py` tells the writer that a receive is posted


def count_mail_bytes(num_ranks: int) -> int:
    """Return the size of the memory for all ranks' mail."""
    return num_ranks * (num_ranks * _RING_BYTES + round_up(num_ranks, 64))


class Mail:
    """One rank's access to the memory of all mail.

    The rings come first: that from rank s to rank t is number `s * num_ranks + t`. Then each reader has a row of flags,
    one byte for each writer, which is 1 if that writer's ring has new entries.
    """

    def __init__(self, memory: mmap.mmap, bells: Doorbells, num_ranks: int) -> None:
        self._memory = memory
        self._words = memoryview(memory).cast("q")
        self._bells = bells
        self._rank = bells.rank
        self._num_ranks = num_ranks
        # the offset of each reader's row of flags; rows are padded to whole cache lines
        self._flags = [num_ranks**2 * _RING_BYTES + rank * round_up(num_ranks, 64) for rank in range(num_ranks)]
        self.backlog: dict[int, deque[Note]] = {}  # the notes that wait for room in a ring, by receiver

    def send(self, target: int, note: Note) -> None:
        """Send a note without waiting."""
        if target in self.backlog or not self._write(target, note):
            self.backlog.setdefault(target, deque()).append(note)

    def send_backlog(self) -> None:
        """Send the waiting notes for which there is room now."""
        for target, notes in list(self.backlog.items()):
            while notes and self._write(target, notes[0]):
                notes.popleft()
            if not notes:
                del self.backlog[target]

    def collect(self) -> list[tuple[int, ...]]:
        """Return (time, sender, *note) of all new notes, oldest first, so that no sender is favoured."""
        entries: list[tuple[int, ...]] = []
        first = self._flags[self._rank]
        end = first + self._num_ranks
        flag = self._memory.find(b"\1", first, end)
        while flag >= 0:
            self._memory[flag] = 0  # the flag is cleared before the ring is read, so that a later note sets it again
            fence()
            self._read(source=flag - first, entries=entries)
            flag = self._memory.find(b"\1", flag + 1, end)
        if len(entries) > 1:
            entries.sort(key=lambda entry: entry[0])
        return entries

    def show_sign(self, source: int, sign: int) -> None:
        """Leave a number for `read_sign` of the rank `source`, in place of the last one and without waking it."""
        self._words[(source * self._num_ranks + self._rank) * _RING_BYTES // 8 + _SIGN] = sign

    def read_sign(self, target: int) -> int:
        """Return the number that a rank shows to this one."""
        return self._words[(self._rank * self._num_ranks + target) * _RING_BYTES // 8 + _SIGN]

    def _write(self, target: int, note: Note) -> bool:
        """Put a note into the ring to a rank, and return whether there was room."""
        ring_byte = (self._rank * self._num_ranks + target) * _RING_BYTES  # the ring's offset
        ring_word = ring_byte // 8
        written = self._words[ring_word + _WRITTEN]
        if written - self._words[ring_word + _READ] == CAPACITY:
            return False
        entry_byte = ring_byte + written % CAPACITY * _ENTRY.size
        _ENTRY.pack_into(self._memory, entry_byte, time.monotonic_ns(), self._rank, *note)
        self._words[ring_word + _WRITTEN] = written + 1
        self._memory[self._flags[target] + self._rank] = 1
        self._bells.ring(target)
        return True

    def _read(self, source: int, entries: list[tuple[int, ...]]) -> None:
        """Append the new entries of the ring from a rank to `entries`, and free their room."""
        ring_byte = (source * self._num_ranks + self._rank) * _RING_BYTES
        ring_word = ring_byte // 8
        read = self._words[ring_word + _READ]
        written = self._words[ring_word + _WRITTEN]
        for number in range(read, written):
            entries.append(_ENTRY.unpack_from(self._memory, ring_byte + number % CAPACITY * _ENTRY.size))
        self._words[ring_word + _READ] = written
        fence()
        if self._words[ring_word + _WRITTEN] - read >= CAPACITY:  # the ring was full, so the sender may wait for room
            self._bells.ring(source)
