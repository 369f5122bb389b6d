"""Estimates the samples that asynchronous workers have processed in their current chunks but not counted yet."""

from collections.abc import Callable


class InFlight:
    """Tracks the running kernel calls of all workers, which are real or simulated threads of one process."""

    def __init__(self) -> None:
        self._running: dict[int, int] = {}  # by rank, the updates begun since the rank last counted
        # For each rank: the time of its last count, its seconds per update, and its samples per update.
        self._last: dict[int, tuple[float, float, float]] = {}

    def begin(self, rank: int, updates: int) -> None:
        """Record that a worker starts a kernel call with this many updates."""
        self._running[rank] = self._running.get(rank, 0) + updates

    def count(self, rank: int, samples: int, now: Callable[[], float]) -> None:
        """Record that a worker has counted its samples. `now` is called only if the worker has run a kernel."""
        if updates := self._running.pop(rank, 0):
            time_s = now()
            self._last[rank] = time_s, (time_s - self._last.get(rank, (0.0,))[0]) / updates, samples / updates

    def samples(self, rank: int, time_s: float) -> int:
        """Estimate the samples in flight from each worker's last speed; a worker without one gets `rank`'s speed."""
        done, (_, *own) = 0.0, self._last.get(rank, (0.0, 0.0, 0.0))
        for other, updates in [*self._running.items()]:
            since_s, update_s, samples = self._last.get(other, (0.0, *own))
            done += samples * min(updates, max(0.0, time_s - since_s) / update_s) if update_s > 0 else 0.0
        return round(done)
