"""The parts of a GPU that its streams share: the multiprocessors, and one copy engine for each direction."""

from typing import Protocol

from hardware.simulated.devices.account import Intervals


class Queue(Protocol):
    """The state of a GPU stream, as far as its work has been simulated.

    Attributes:
        end_s: virtual time at which its work ends.
        computing: the intervals in which its kernels run.
    """

    end_s: float
    computing: Intervals


class ComputeEngine:
    """Lets kernels that run at the same time share the multiprocessors equally, so that streams add no throughput.

    One stream may be simulated far ahead of the others. A kernel that is simulated later is delayed at once, and the
    other streams get their delay at the end of their work. The events that they have recorded keep their times.
    """

    def __init__(self) -> None:
        self._streams: dict[Queue, None] = {}  # the streams that have run kernels, as an ordered set

    def delay_s(self, stream: Queue, begin_s: float, alone_s: float) -> float:
        """Return how much other streams delay a kernel that alone takes `alone_s`, and delay those streams too."""
        self._streams[stream] = None
        if len(self._streams) == 1:
            return 0.0
        end_s = begin_s + alone_s
        busy = [other for other in self._streams if other.end_s > begin_s and other.computing.within(begin_s, end_s)]
        if not busy:
            return 0.0
        # Sharing with n streams delays the kernel by at most n * `alone_s`, and only until the last of them ends.
        until_s = min(begin_s + len(busy) * alone_s, max(other.end_s for other in busy))
        delay_s = min(until_s - begin_s, sum(other.computing.within(begin_s, until_s) for other in busy))
        for other in busy:  # together they are delayed as much as the kernel, in equal parts
            later_idle_s = max(0.0, other.end_s - until_s) - other.computing.within(until_s, other.end_s)
            lost_s = delay_s / len(busy) - later_idle_s  # a stream catches up in the gaps of its later work
            if lost_s > 0:
                other.computing.add(other.end_s, other.end_s + lost_s)
                other.end_s += lost_s
        return delay_s


class CopyEngine:
    """Copies in one direction between the host and the GPU, one copy at a time."""

    def __init__(self, copying: Intervals) -> None:
        self._copying = copying  # records the intervals in which the engine copies
        self._end_s = 0.0

    def run(self, seconds: float, issued_s: float, stream: Queue) -> None:
        """Simulate a copy as the next work of a stream."""
        begin_s = max(stream.end_s, issued_s)
        if self._copying.within(begin_s, begin_s + seconds):  # the engine is busy, so queue behind its last copy
            begin_s = self._end_s
        stream.end_s = begin_s + seconds
        self._end_s = max(self._end_s, stream.end_s)
        self._copying.add(begin_s, stream.end_s)
