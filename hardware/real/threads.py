"""Runs workers as pinned threads of this process, for programs whose inner loop is a native kernel.

The kernel releases the GIL, the threads start in microseconds, and they share ordinary memory.
"""

import threading
import time
from collections.abc import Callable, Iterator
from functools import partial

import numpy as np
import torch

from hardware.base import Execution
from hardware.real.control.counters import LocalCounters
from hardware.real.control.faults import find_fault_s, mortal
from hardware.real.control.host_place import setup_span
from hardware.real.control.interruptible import interruptible
from hardware.real.control.locks import LocalLocks
from hardware.real.control.pauses import LOOK_S, PauseFlag, Pauses
from hardware.real.control.signals import deaf
from hardware.real.control.stragglers import Straggler
from hardware.real.cores.placement import prove
from hardware.real.stretches import Stretches
from hardware.real.thread_place import PlacedTensor, ThreadPlace
from hardware.real.timing import timeline
from hardware.real.timing.breakdown import Ledger, break_down, shares_of
from hardware.real.timing.disturbance import CoreWatch, disturbance
from hardware.real.timing.host_clock import HostClock
from hardware.real.timing.thinning import describe_thinning
from hardware.real.workers.crew import Crew, as_failure
from hardware.real.workers.messages import Arrived, disagreement, waited_in_vain
from harness.core.checkpoints.attempt import Killed
from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import Observation
from harness.core.measuring.measures import Measures, copied, so_far
from harness.core.program.program import Program
from harness.core.worker import Worker
from harness.environment.blas_threads import use_blas_threads
from harness.environment.importing import old_objects_at_rest
from harness.environment.system import pin
from harness.errors import WorkerFailed
from harness.kernels.base import Kernel, Model, SplitModel
from harness.kernels.stretch import compile_advance
from harness.state.random_streams import GENERATORS_LOCK

PROGRESS_S = LOOK_S  # seconds between two calls of `progress`
GRACE_S = 4.0  # seconds that threads get to stop; a kernel returns after its chunk at the latest


def run_in_threads(crew: Crew, program: Program, progress: Callable[[int], None]) -> Execution:
    """Run a program on one thread per worker; see `Hardware.execute`."""
    interruptible(program.warm_up)
    interruptible(compile_advance)
    torch_threads = torch.get_num_threads()
    run = _ThreadedRun(crew, program, Monitor.of(progress))
    wait_s = PROGRESS_S
    token = GENERATORS_LOCK.set(run.generators_lock)  # this thread may evaluate before all workers have paused
    try:
        progress(0)
        with old_objects_at_rest(), use_blas_threads(crew.intra_op_threads):
            run.start()
            while not run.over.wait(wait_s):
                progress(run.counters.value("samples"))
                wait_s = run.pauses.look()  # begins or ends a pause of the workers, if the monitor wants one
        progress(run.counters.value("samples"))
    except KeyboardInterrupt as interrupt:
        run.failures.insert(0, interrupt)
    finally:
        GENERATORS_LOCK.reset(token)
        run.stop()
        torch.set_num_threads(torch_threads)
    return run.execution()


class _Stopped(BaseException):
    """Raised in a worker once another one has failed, or the user has interrupted the run."""


class _ThreadedRun:
    """The threads of one run, and their shared state."""

    def __init__(self, crew: Crew, program: Program, monitor: Monitor) -> None:
        self.crew = crew
        self.program = program
        self.monitor = monitor
        self.counters = LocalCounters()
        self.flag = PauseFlag()  # raised while workers are to pause
        self.pauses = Pauses(self.flag, self.counters, monitor, crew.num_workers, crew.timeout_s)
        self.over = threading.Event()  # wakes the main thread when all workers have finished, or one has failed
        self.stopping = False  # tells the workers to end; see `leave_if_stopping`
        self.locks = LocalLocks(crew.timeout_s, self.leave_if_stopping)
        self._meeting = threading.Barrier(crew.num_workers)
        self.stretches = Stretches(self)
        self._resumed_s = 0.0  # the latest host time at which a worker has returned from the last stretch
        self.shared: list[PlacedTensor] = []
        self.replicas: dict[tuple[int, str], torch.Tensor] = {}  # the private models of kernels, by rank and name
        # the data rows of kernels that are not in shared tensors, by array name
        self.loaded_rows: dict[str, torch.Tensor] = {}
        self.may_lose: set[bool] = set()  # each kernel call and merge adds whether it may lose updates
        self._arrivals: list[list[Arrived]] = [[] for _ in crew.cpus]  # for each worker, one entry per barrier
        self.observations: list[Observation] = []
        self.start_s = 0.0  # the host time at which the run's clock started
        self._ledgers: dict[int, Ledger] = {}  # the record of each finished worker's time, by rank
        self._measures: dict[int, Measures] = {}
        self.failures: list[BaseException] = []
        self._lock = threading.Lock()
        self.generators_lock = threading.RLock()
        self._threads = [
            threading.Thread(target=self._run_worker, args=(rank,), name=f"worker {rank}", daemon=True)
            for rank in range(crew.num_workers)
        ]

    def start(self) -> None:
        """Start all workers; the last worker to be ready starts the clock."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Make the workers end at their next call into the harness, and wait for them for a limited time."""
        self.stopping = True
        self._meeting.abort()
        self.stretches.abort()
        started = [thread for thread in self._threads if thread.ident is not None]
        deadline_s = time.perf_counter() + GRACE_S
        with deaf():
            for thread in started:
                thread.join(max(0.0, deadline_s - time.perf_counter()))
        self.flag.close()
        stuck = [thread.name for thread in started if thread.is_alive()]
        if stuck:
            self._give_up(", ".join(stuck))
        else:
            self.stretches.close()

    def fail(self, who: str, error: BaseException) -> None:
        """Record why the run ends, and let all workers end."""
        if not isinstance(error, _Stopped):
            with self._lock:
                self.failures.append(as_failure(who, error))
        self.stopping = True
        self._meeting.abort()
        self.stretches.abort()
        self.over.set()

    def leave_if_stopping(self) -> None:
        """End the calling worker if the run is being stopped; workers call this regularly."""
        if self.stopping:
            raise _Stopped

    def check_fault(self, clock: HostClock) -> float:
        """End the run if its fault is due, else return the run time until then.

        `mortal` does not see stretches, since the workers run them with their clocks paused.
        """
        left_s = find_fault_s(self.program.attempt, clock) - clock.now()
        if left_s <= 0:
            self._kill()
            raise _Stopped
        return left_s

    def meet(self, rank: int, arrived: Arrived, timeout_s: float | None = None) -> None:
        """Wait at a barrier for all workers, which must have made the same call.

        Raises:
            UserError: if the workers have made different calls.
            WorkerFailed: if the wait takes longer than `timeout_s`.
        """
        self._arrivals[rank].append(arrived)
        begin_s = time.perf_counter()
        try:
            self._meeting.wait(timeout_s)
        except threading.BrokenBarrierError:
            if timeout_s is not None and time.perf_counter() - begin_s >= timeout_s:
                raise waited_in_vain(f"worker {rank}", timeout_s) from None
            raise _Stopped from None
        latest_arrivals = [arrivals[len(self._arrivals[rank]) - 1] for arrivals in self._arrivals]
        for other_rank, arrival in enumerate(latest_arrivals):
            if arrival != latest_arrivals[0]:
                raise disagreement(latest_arrivals[0], f"worker {other_rank}", arrival)

    def holds(self, model: Model) -> bool:
        """Return whether other workers share the model; for a split model, its part that is not replicated."""
        return self._is_shared(model.cold if isinstance(model, SplitModel) else model)

    def note(self, rank: int, kernel: Kernel, model: Model) -> None:
        """Record a kernel's unshared tensors for the manifest: a private replica, or data rows as they were loaded."""
        tensor, name = (model.hot, "hot coordinates") if isinstance(model, SplitModel) else (model, kernel.model_name)
        if not self._is_shared(tensor):
            self.replicas.setdefault((rank, name), tensor)
        if kernel.row_data is None or not self._is_shared(kernel.indptr):
            self.loaded_rows = kernel.arrays | self.loaded_rows

    def publish(self, rank: int, measures: Measures) -> None:
        """Keep a copy of a worker's measurements so far."""
        self._measures[rank] = copied(measures)

    def execution(self) -> Execution:
        """Return the result of the run."""
        execution = Execution(observations=sorted(self.observations, key=lambda observation: observation.samples))
        if self.failures:
            execution.failure = self.failures[0]
            execution.add_measures(so_far(self._list_measures()))
            return execution
        ledgers = [self._ledgers[rank] for rank in range(self.crew.num_workers)]
        stops = [setup_span(self.start_s, self._measures[0]), *self.pauses.spans]
        breakdown = break_down(ledgers, self.start_s, shares_of(self.program, self.crew.num_workers), stops)
        execution.observations = breakdown.on_its_clock(execution.observations)
        execution.workers = breakdown.workers
        execution.metrics |= disturbance([ledger.cores for ledger in ledgers])
        execution.add_measures(self._list_measures())
        if self.crew.events_kept:
            names = [f"worker {rank}" for rank in range(self.crew.num_workers)]
            execution.timeline = partial(timeline.write, ledgers=ledgers, clock=breakdown.clock, names=names)
        if self.may_lose == {False}:  # kernels ran, and none could lose an update
            execution.metrics["async/lost_frac"] = 0.0
        if tensors := [*self.shared, *self._list_private_tensors()]:
            execution.facts["placement"] = {
                placed.name: {**placed.placed, "pages_by_node": prove(placed.tensor)} for placed in tensors
            }
        return execution

    def _list_measures(self) -> list[Measures]:
        return [self._measures[rank] for rank in sorted(self._measures)]

    def _list_private_tensors(self) -> Iterator[PlacedTensor]:
        for rank, name in sorted(self.replicas):
            yield PlacedTensor(f"{name} of worker {rank}", self.replicas[rank, name], {"policy": "first_touch"})
        for name, rows in self.loaded_rows.items():
            yield PlacedTensor(name, rows, {"policy": "first_touch"})

    def _is_shared(self, tensor: torch.Tensor) -> bool:
        address = tensor.untyped_storage().data_ptr()
        return any(placed.tensor.untyped_storage().data_ptr() == address for placed in self.shared)

    def _give_up(self, who: str) -> None:
        """Record that threads are abandoned: nothing can end a thread that never calls into the harness."""
        stuck = f"{who} did not stop within {GRACE_S:g} s: left behind until this process ends"
        with self._lock:
            reason = self.failures[0] if self.failures else None
            if isinstance(reason, KeyboardInterrupt):
                reason.add_note(stuck)
            else:
                message = f"{reason}; {stuck}" if reason else stuck
                self.failures.insert(0, WorkerFailed(message, getattr(reason, "details", "")))

    def _kill(self) -> None:
        """End all threads, as the death of their process would."""
        self.fail("a fault", Killed(host_s=time.perf_counter()))

    def _run_worker(self, rank: int) -> None:
        try:
            pin(self.crew.cpus[rank])
            torch.set_num_threads(self.crew.intra_op_threads)
            GENERATORS_LOCK.set(self.generators_lock)
            self._train(ThreadPlace(rank, self))
        except BaseException as error:
            self.fail(f"worker {rank}", error)

    def _train(self, place: ThreadPlace) -> None:
        worker = Worker(place, self.program)
        self.meet(place.rank, Arrived("ready"))
        watch = CoreWatch(self.crew.cpus[place.rank], is_thread=True)
        self.meet(place.rank, Arrived("start"))
        with self._lock:
            self.start_s = self.start_s or time.perf_counter()  # the first worker to get here sets it
        self.monitor.began(self.start_s)
        place.clock = clock = HostClock(self.start_s, self.flag.stopped_s)
        if (factor := self.crew.stragglers.get(place.rank, 1)) > 1:
            place.straggler = Straggler(factor, clock, partial(place.spend, idle=False))
        with mortal(self.program.attempt, place.rank, clock, self._kill):  # kills the run when a planned fault is due
            self.program.run(worker)
        finish_s = time.perf_counter()
        place.finish()
        with self._lock:
            self._resumed_s = max(self._resumed_s, clock.find_end_of_pause(self.stretches.stop_s))
        self.meet(place.rank, Arrived("end"))
        # Workers return from their last stretch one by one. That stays off the clock, also for one that has finished.
        if finish_s < self._resumed_s:
            clock.pause_afterwards(finish_s - self.start_s, self._resumed_s - self.start_s)
        ledger = Ledger(
            finish_s=finish_s,
            cores=watch.usage(),
            busy_s=place.kernel_s,
            pauses=clock.pauses,
            collectives={},
            messages=np.empty((0, 4)),
            waits=place.waits.table(),
            sent_bytes=0,
            peak_bytes=None,
            details=place.details() if self.crew.events_kept else None,
            thinned=describe_thinning([place.waits.thinner, clock.thinner], {}),
        )
        self.publish(place.rank, place.measures)
        with self._lock:
            self._ledgers[place.rank] = ledger
            if len(self._ledgers) == self.crew.num_workers:
                self.over.set()
