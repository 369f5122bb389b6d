"""Estimates the samples that asynchronous workers have processed in their current chunks but not counted yet."""

from collections.abc import Callable


class InFlight:
    """Tracks the running kernel calls of all workers, which are real or simulated threads of one process.

    A worker calls `claim` for a chunk, and processes it in one or more pieces. For each piece it calls `begin` before
    the kernel, and `count` in `worker.observe`. Between these two calls the piece's samples are "in flight".

    Attributes:
        exact: the samples in flight while all workers are stopped, which need no estimate; otherwise None.
    """

    def __init__(self) -> None:
        self.exact: int | None = None
        self._running: dict[int, int] = {}  # by rank, the updates begun since the rank last counted
        # For each rank: the time of its last count, its seconds per update, and its samples per update.
        self._last: dict[int, tuple[float, float, float]] = {}
        self._left: dict[int, int] = {}  # by rank, the samples of its chunk that it has not counted yet
        self._unfinished: dict[int, int] = {}  # by rank, the counted samples of its unfinished chunk

    def claim(self, rank: int, samples: int) -> None:
        """Record that a worker has claimed a chunk."""
        self._left[rank] = samples

    def count_finished(self, rank: int, before: int, after: int) -> tuple[int, int]:
        """Return the run's sample counts `before` and `after` a worker's `observe`, without all unfinished chunks."""
        if self.exact is not None:
            return before, after
        piece_samples = after - before
        unfinished_before = self._unfinished.pop(rank, 0)
        of_others = sum(list(self._unfinished.values()))  # `list` copies, since other threads change the dict
        self._left[rank] = self._left.get(rank, 0) - piece_samples
        if self._left[rank] > 0:  # this worker's chunk has further pieces
            self._unfinished[rank] = unfinished_before + piece_samples
        unfinished_after = self._unfinished.get(rank, 0)  # 0 if this piece has finished the chunk
        return before - of_others - unfinished_before, after - of_others - unfinished_after

    def begin(self, rank: int, updates: int) -> None:
        """Record that a worker starts a kernel call with this many updates."""
        self._running[rank] = self._running.get(rank, 0) + updates

    def count(self, rank: int, samples: int, now: Callable[[], float]) -> None:
        """Record that a worker has counted its samples. `now` is called only if the worker has run a kernel."""
        if updates := self._running.pop(rank, 0):
            time_s = now()
            since_s = self._last[rank][0] if rank in self._last else 0.0  # the time of its last count
            self._last[rank] = time_s, (time_s - since_s) / updates, samples / updates

    def samples(self, rank: int, time_s: float) -> int:
        """Estimate the samples in flight from each worker's last speed; a worker without one gets `rank`'s speed."""
        if self.exact is not None:
            return self.exact
        samples_done = 0.0
        _, default_update_s, default_update_samples = self._last.get(rank, (0.0, 0.0, 0.0))
        for other, updates_begun in list(self._running.items()):
            since_s, update_s, update_samples = self._last.get(other, (0.0, default_update_s, default_update_samples))
            if update_s > 0:  # a speed is known; assume that the worker has kept it since its last count
                updates_done = min(updates_begun, max(0.0, time_s - since_s) / update_s)
                samples_done += update_samples * updates_done
        return round(samples_done)
