"""Let the workers of a DataLoader take virtual time, each on a core of its own.

A worker is forked from its rank, with a copy of the rank's clock. The worker's operators and sleeps advance that copy,
and it sends each batch with the seconds that it took (`_time_fetcher`). The rank knows when it asked for the batch
(`_record_request`) and when the worker was free, and sleeps until the batch is ready (`_wait_for_batch`).
"""
# mypy: disable-error-code="attr-defined"

import os
import time
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import nullcontext
from math import inf
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from hardware.launcher.simulated.ranks.engine import RankEngine, in_main_thread
from hardware.launcher.simulated.timing.default_start import start_workers_of
from hardware.launcher.simulated.timing.notes import note
from harness.environment import torch_private
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.patching import patch

_SAMPLED = range(1, 5)  # the batches whose untimed work (that outside operators) is measured; batch 0 has cold caches
_DISPATCH_S = 2e-5  # the most that a dispatch mode takes for an operator outside its `__torch_dispatch__`
_NOTED_S, _NOTED_SHARE = 1e-3, 0.1  # the report mentions untimed work above this time, and this fraction of a step


class Timed(NamedTuple):
    """A batch, its virtual seconds, and the seconds that this machine spent on it outside operators, if measured."""

    batch: Any
    virtual_s: float
    untimed_s: float | None


class WorkerClock:
    """The clock of a worker, which is that of this machine. Its sleeps count as virtual time too."""

    slept_s = 0.0

    def now_s(self) -> float:
        """Return this machine's monotonic time."""
        return time.perf_counter()

    def time_s(self) -> float:
        """Return this machine's seconds since 1970."""
        return time.time()

    def sleep(self, seconds: float) -> None:
        """Sleep, and count the seconds."""
        time.sleep(seconds)
        self.slept_s += seconds


worker_clock: WorkerClock | None = None  # in the process of a worker


class _Stopwatch(DispatchMode):
    """Measures the processor time of a block, without that of its operators."""

    def __init__(self) -> None:
        super().__init__()
        self._began_s = time.thread_time()

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        began_s = time.thread_time()
        try:
            return func(*args, **(kwargs or {}))
        finally:
            self._began_s += time.thread_time() - began_s + _DISPATCH_S  # a later start leaves the operator out

    def seconds(self) -> float:
        """Return the seconds so far."""
        return max(0.0, time.thread_time() - self._began_s)


class _Worker:
    """The times of the pending requests to one DataLoader worker, and when it finished its last batch."""

    def __init__(self) -> None:
        self.asked_s = deque[float]()
        self.free_s = 0.0


class Loading:
    """Times the DataLoaders of a rank."""

    def __init__(self, engine: RankEngine) -> None:
        self._engine = engine
        self._pid = os.getpid()
        self._workers = WeakKeyDictionary[Any, dict[int, _Worker]]()  # by `loop`, which is a DataLoader's iterator
        self._is_starting = False  # whether `_start_workers` runs in the main thread; its forks inherit True
        self._untimed_s = list[float]()  # untimed seconds of sampled batches, divided by the number of workers
        self._num_batches = 0

    def install(self) -> None:
        """Change torch's classes permanently."""
        if torch_private.missing("timing a script's DataLoader"):
            note("the workers of DataLoaders take no virtual time with this version of torch")
            return
        loop = torch_private._MultiProcessingDataLoaderIter
        kinds = torch_private._DatasetKind
        _wrap_method(torch_private._BaseDataLoaderIter, "__init__", self._note_unknown_loader)
        _wrap_method(loop, "__init__", self._start_workers)
        _wrap_method(loop, "_reset", self._reset_workers)
        _wrap_method(loop, "_try_put_index", self._record_request)
        _wrap_method(loop, "_process_data", self._wait_for_batch)
        create = kinds.create_fetcher
        patch(kinds, "create_fetcher", staticmethod(lambda *arguments: self._time_fetcher(create(*arguments))))

    def note_untimed(self) -> None:
        """Note work outside torch's operators if it would matter. Only rank 0 does, since ranks' figures differ."""
        activity = self._engine.current
        if not self._untimed_s or activity.rank != 0 or activity.measure is not None:  # `measure` times all work
            return
        batch_s = sorted(self._untimed_s)[len(self._untimed_s) // 2]  # the median
        if batch_s > max(_NOTED_S, _NOTED_SHARE * activity.local_s / self._num_batches):
            note(
                "loading was not fully timed: Python, NumPy or PIL code of the DataLoader costs no virtual time, but "
                f"on this machine it allows only one batch in {1e3 * batch_s:.2g} ms"
            )

    def _time_fetcher(self, fetcher: Any) -> Any:
        """Let a fetcher measure its batches, and return it. In a worker it then returns each batch as a `Timed`."""
        global worker_clock
        fetch = fetcher.fetch
        batch_number = -1
        is_worker = os.getpid() != self._pid
        if is_worker and not self._is_starting:  # another kind of loader or another thread forked it: leave it untimed
            return fetcher
        if is_worker:
            worker_clock = WorkerClock()
            self._engine.current.dies_s = inf  # a simulated fault kills the rank, and not this copy of its clock

        def read_virtual_s() -> float:
            return self._engine.now_s() + worker_clock.slept_s if worker_clock else 0.0  # only workers report it

        def fetch_and_time(indices: Any) -> Any:
            nonlocal batch_number
            batch_number += 1
            began_s = read_virtual_s()
            with _Stopwatch() if batch_number in _SAMPLED else nullcontext() as stopwatch:
                batch = fetch(indices)
            timed_batch = Timed(batch, read_virtual_s() - began_s, stopwatch and stopwatch.seconds())
            return timed_batch if is_worker else self._count_batch(timed_batch, num_workers=1)

        fetcher.fetch = fetch_and_time
        return fetcher

    def _count_batch(self, timed: Timed, num_workers: int) -> Any:
        self._num_batches += 1
        if timed.untimed_s is not None:
            self._untimed_s.append(timed.untimed_s / num_workers)
        return timed.batch

    def _note_unknown_loader(self, begin: Callable, loop: Any, loader: Any) -> None:
        begin(loop, loader)
        if loader.num_workers and not self._is_starting:
            note(f"loading was not timed: the workers of {type(loader).__name__} cost no virtual time")

    def _start_workers(self, init: Callable, loop: Any, loader: Any) -> None:
        self._is_starting = in_main_thread()
        try:
            with start_workers_of(loader):
                init(loop, loader)
        finally:
            self._is_starting = False

    def _reset_workers(self, reset: Callable, loop: Any, *arguments: Any, **options: Any) -> None:
        self._workers[loop] = defaultdict(_Worker)
        reset(loop, *arguments, **options)

    def _record_request(self, put: Callable, loop: Any) -> None:
        task = loop._send_idx
        put(loop)
        if loop._send_idx > task:  # torch has asked a worker for a batch, which it does not if the sampler has run out
            worker_id = loop._task_info[task][0]
            self._workers[loop][worker_id].asked_s.append(self._engine.now_s())

    def _wait_for_batch(self, process: Callable, loop: Any, data: Any, worker_id: int) -> Any:
        """Sleep until a batch is ready. Its worker began it once it had the request and had finished its last batch."""
        worker = self._workers[loop][worker_id]
        asked_s = worker.asked_s.popleft()
        if isinstance(data, Timed) and in_main_thread():
            worker.free_s = max(worker.free_s, asked_s) + data.virtual_s
            if (left_s := worker.free_s - self._engine.now_s()) > 0:
                self._engine.sleep(left_s)
        elif not isinstance(data, torch_private.ExceptionWrapper):
            note("loading was not timed: the workers of a DataLoader were not forked, or another thread waits for them")
        return process(loop, self._count_batch(data, loop._num_workers) if isinstance(data, Timed) else data, worker_id)


def _wrap_method(cls: type, name: str, outer: Callable) -> None:
    """Wrap a method, so that `outer` is called with the original method and its arguments."""
    method = getattr(cls, name)
    patch(cls, name, lambda *arguments, **options: outer(method, *arguments, **options))
