"""The memory in which the ranks of one group show each other their data, round by round.

In a round every rank fills its slot, counts the round by raising its counter, waits until all have counted it, and
reads any slots. Rounds alternate between two sets of slots, the "sides". A rank fills a slot again two rounds later,
when all ranks have counted the round in between and so have finished reading. One wait a round is therefore enough.
"""

import mmap
import os
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress

import numpy as np

from hardware.real.cores.segment import round_up
from hardware.real.transport.doorbells import Doorbells, fence

SLOT_BYTES = 512 << 10
LABEL_BYTES = 64  # a label names the collective that a rank has called, so that ranks notice if they disagree
# A collective is a generator. To wait, it yields a function that lists the ranks that it still awaits.
Wait = Callable[[], Sequence[int]]


def count_board_bytes(num_ranks: int) -> int:
    """Return a board's size. Each rank has two slots, two labels, an int64 count, and a byte that says it has left."""
    return round_up(num_ranks * (2 * SLOT_BYTES + 2 * LABEL_BYTES + 8 + 1), mmap.PAGESIZE)


def make_label(call: str) -> bytes:
    """Return the label of a collective's rounds, from a description that must be the same on all ranks."""
    return call.encode().ljust(LABEL_BYTES)


class Board:
    """One rank's access to its group's board. `members` has the ranks in the run, by rank in the group.

    Attributes:
        rank, size: the rank in the group, and the number of ranks.
        slots: the two sets of slots, each by rank.
        tables: the same bytes as an array, shape (2, size, SLOT_BYTES).
        next_side: the set that the next round uses.
    """

    def __init__(self, memory: mmap.mmap, bells: Doorbells, members: Sequence[int]) -> None:
        self.rank = members.index(bells.rank)
        self.size = size = len(members)
        self._members = members
        self._others = [member for member in members if member != bells.rank]
        self._memory = memory
        self._bells = bells
        self._pid = os.getpid()  # a forked child, such as a loader, must not leave the board in its parent's name

        # Cut the memory into the slots, the labels, each rank's count of rounds, and each rank's flag that it has left.
        view = memoryview(memory)
        slots = [view[index * SLOT_BYTES : (index + 1) * SLOT_BYTES] for index in range(2 * size)]
        self.slots = (slots[0::2], slots[1::2])  # a rank's two slots lie next to each other
        slots_by_rank = np.frombuffer(view[: 2 * size * SLOT_BYTES], np.uint8).reshape(size, 2, SLOT_BYTES)
        self.tables = slots_by_rank.swapaxes(0, 1)
        view = view[2 * size * SLOT_BYTES :]
        self._labels = (view[: size * LABEL_BYTES], view[size * LABEL_BYTES : 2 * size * LABEL_BYTES])  # by side
        view = view[2 * size * LABEL_BYTES :]
        self._counts = view[: 8 * size].cast("q")  # int64
        self._has_left = view[8 * size : 9 * size]
        self._own_labels = [labels[self.rank * LABEL_BYTES :][:LABEL_BYTES] for labels in self._labels]
        self._label = b""  # the label of this rank's last round
        self._round = 0
        self.next_side = 0

    def get_next_slot(self) -> memoryview:
        """Return the slot that this rank fills for the next round."""
        return self.slots[self.next_side][self.rank]

    def exchange(self, label: bytes) -> Generator[Wait, None, list[memoryview]]:
        """Run a round, and return the slots of all ranks. They are valid until this rank's next round."""
        slots = self.slots[self.next_side]
        self.arrive(label)
        yield from self.wait_for_round()
        return slots

    def arrive(self, label: bytes) -> bool:
        """Count the next round, for which this rank has filled its slot, and return whether all ranks have done so."""
        self._own_labels[self.next_side][:] = self._label = label
        self.next_side = 1 - self.next_side
        self._round += 1
        self._counts[self.rank] = self._round
        fence()  # without it, two ranks that arrive together could each miss the other's count, and neither would ring
        if not self.is_complete():
            return False
        self._bells.ring_all(self._others)  # only the last rank rings, so that a sleeping rank wakes once a round
        return True

    def is_complete(self) -> bool:
        """Return whether all ranks have counted this rank's last round."""
        return min(self._counts) >= self._round

    def do_labels_agree(self) -> bool:
        """Return whether all ranks have called the same collective in the round that is complete."""
        last_side = 1 - self.next_side
        return self._labels[last_side].tobytes() == self._label * self.size  # this rank's label, once for each rank

    def wait_for_round(self) -> Iterator[Wait]:
        """Wait until this rank's last round is complete.

        Raises:
            RuntimeError: on all ranks, if their labels differ.
        """
        if not self.is_complete():
            yield self._list_late
        if not self.do_labels_agree():
            raise self._describe_disagreement(self._labels[1 - self.next_side].tobytes().decode())

    def _list_late(self) -> Sequence[int]:
        if self.is_complete():
            return ()
        return [member for member, count in zip(self._members, self._counts, strict=True) if count < self._round]

    def _describe_disagreement(self, labels: str) -> RuntimeError:
        callers: dict[str, int] = {}
        for rank, member in enumerate(self._members):
            callers.setdefault(labels[rank * LABEL_BYTES : (rank + 1) * LABEL_BYTES].strip(), member)
        calls = ", ".join(f"rank {member} calls {label}" for label, member in callers.items())
        return RuntimeError(f"ranks disagree on a collective: {calls}; make the same calls in the same order on all")

    def __del__(self) -> None:
        """Free the pages once all ranks have dropped the group."""
        if os.getpid() == self._pid:
            self._has_left[self.rank] = 1
            fence()
            if all(self._has_left):
                with suppress(OSError):  # some sandboxes lack the call
                    self._memory.madvise(mmap.MADV_REMOVE)
