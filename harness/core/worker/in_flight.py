"""Estimates the samples that asynchronous workers have processed of their current chunks, and not counted yet."""

from collections.abc import Callable


class InFlight:
    """The calls of native kernels of all workers, which are threads of one process, real or simulated."""

    def __init__(self) -> None:
        self._running: dict[int, int] = {}  # by rank, the updates that it has begun since it last counted
        # by rank: the time of its last count, and the seconds and samples per update
        self._last: dict[int, tuple[float, float, float]] = {}

    def begin(self, rank: int, updates: int) -> None:
        """Note that a worker calls a kernel."""
        self._running[rank] = self._running.get(rank, 0) + updates

    def count(self, rank: int, samples: int, now: Callable[[], float]) -> None:
        """Note that a worker has counted its samples. Its clock is read only if it has called a kernel."""
        if updates := self._running.pop(rank, 0):
            time_s = now()
            self._last[rank] = time_s, (time_s - self._last.get(rank, (0.0,))[0]) / updates, samples / updates

    def samples(self, rank: int, time_s: float) -> int:
        """Return the estimate, from the speed of each worker's last chunk; before its first, from that of `rank`."""
        done, (_, *own) = 0.0, self._last.get(rank, (0.0, 0.0, 0.0))
        for other, updates in [*self._running.items()]:
            since_s, update_s, samples = self._last.get(other, (0.0, *own))
            done += samples * min(updates, max(0.0, time_s - since_s) / update_s) if update_s > 0 else 0.0
        return round(done)
