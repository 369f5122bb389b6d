"""The `Place` of a rank that is its own process, on this machine or under a launcher on several hosts.

A `Place` is what a `Worker` needs from its hardware; the base class documents the methods. `worker_process.connect` and
`train` later set `meter`, `stopwatch`, the groups, `clock` and `straggler`.
"""

import time
from array import array
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, override

import torch
import torch.distributed as dist

from hardware.real.backend import gloo_threads
from hardware.real.backend.aside import AsideGroup
from hardware.real.control.counters import Counters
from hardware.real.control.host_place import HostPlace
from hardware.real.control.locks import LocalLocks, NamedLocks, held
from hardware.real.control.pauses import PauseFlag
from hardware.real.timing.meter import CommunicationMeter
from hardware.real.timing.spending import spend
from hardware.real.timing.stopwatch import HostStopwatch, Stopwatch
from hardware.real.timing.untimed_block import UntimedBlock
from hardware.real.timing.waits import Waits
from hardware.real.workers.crew import Background, Crew, as_failure
from hardware.real.workers.messages import Arrived, Failed, ManagerLine, WorkerMeasurements, waited_in_vain
from hardware.timeline import IDLE, MEETING
from harness.core.checkpoints.counts import SENT, THROUGH_HOST
from harness.core.contract.coordination import turn_of
from harness.core.declarations.deferred import make_checks
from harness.core.measuring.measures import copied
from harness.environment.torch_private import tree_map_only
from harness.errors import UserError
from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model

ADVANCE_S = 0.25  # seconds between two updates of the sample count for the progress bar


class RankPlace(HostPlace):
    """The `Place` of one rank. Subclasses define how a tensor is shared and where a snapshot goes.

    Args:
        name: the rank's name, for errors.
        line: the connection to the process that runs the ranks.
        counters: the counters of all ranks.
        locks: the locks of all ranks, which report waits of more than the time-out by `say_failed`.
        flag: tells the workers to stop for an evaluation.
    """

    meter: CommunicationMeter | None = None

    def __init__(
        self,
        rank: int,
        name: str,
        crew: Crew,
        line: ManagerLine,
        counters: Counters,
        locks: NamedLocks,
        flag: PauseFlag,
    ) -> None:
        self.rank = rank
        self.num_workers = crew.num_workers
        self._name = name
        self.node = crew.nodes[rank]
        self.num_nodes = crew.num_nodes
        self.num_memories = len(crew.numa_nodes)
        self.device = crew.device(rank)
        self.on_gpu = self.device.type != "cpu"
        self.crew = crew
        self.line = line
        self.flag = flag
        self._counters = counters
        self._locks = locks
        self._background = Background(crew.timeout_s, self._report_failure)
        self._has_background = False
        # `worker.asynchronous.turn` locks out only this rank's other threads, so a local lock serves that one name.
        self._turn = turn_of(rank)
        self._own_locks = LocalLocks(crew.timeout_s, self._background.check)
        self.waits = Waits(crew.events_kept)
        self.steps = array("d")  # readings of the stopwatch at the first batches
        self.stopwatch: Stopwatch = HostStopwatch()
        self.spent_s = 0.0  # what `spend` adds to the measured CPU time, to give the time that the worker was busy
        self._uncounted, self._counted_s = 0, 0.0  # the samples not yet reported, and the time of the last report
        self._events_kept = crew.events_kept
        self.everybody: dist.ProcessGroup | None = None  # the group of all ranks; None without data servers
        self.aside: AsideGroup | None = None  # a second group, for workers that evaluate their model; otherwise None
        self.loader_pids: list[int] = []
        self.shown_bytes = memoryview(array("q", [0]))  # one int64: the bytes sent so far, which other ranks may read

    @property
    @override
    def nodes(self) -> tuple[int, ...]:
        return tuple(self.crew.nodes)

    @property
    @override
    def probes_from(self) -> float:
        return self.flag.probes_from

    def untimed(self) -> AbstractContextManager[object]:
        """Return a context in which the run's clock is paused. The clock need not have started yet."""
        return self.clock.paused() if hasattr(self, "clock") else nullcontext()

    @contextmanager
    @override
    def off_the_clock(self) -> Iterator[None]:
        assert self.meter is not None
        if self.straggler is not None:
            self.straggler.lag()  # a rank that is to be slow sleeps here for the work that it has done so far
        self.settle_model()
        with self.clock.paused():
            block = self.meter.untimed = UntimedBlock(self.clock)
            try:
                yield
            finally:
                self.meter.untimed = None
            self.settle_model()
            block.leave_groups()

    @override
    def peek_samples(self) -> int:
        return self._counters.value("samples")

    def ask(self, arrived: Arrived) -> Any:
        """Wait until all workers have reached this barrier, and return the answer."""
        return self.line.ask(arrived)

    @override
    def add(self, counter: str, amount: int) -> int:
        self._background.check()
        return self._counters.add(counter, amount)

    @override
    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        if self.straggler is not None:
            self.straggler.lag()
        self._background.check()
        return self._counters.count(samples, updates, alone)

    @override
    def swap(self, counter: str, expected: int, desired: int) -> int:
        return self._counters.swap(counter, expected, desired)

    @override
    def put_value(self, key: str, value: Any) -> None:
        self.settle()
        with self.untimed():
            self._write_value(key, tree_map_only(torch.Tensor, torch.Tensor.cpu, value))

    @override
    def get_value(self, key: str) -> Any:
        self.settle()
        with self.untimed():
            return tree_map_only(torch.Tensor, lambda tensor: tensor.to(self.device), self._read_value(key))

    def _write_value(self, key: str, value: Any) -> None:
        """Store a value whose tensors are on the host."""
        super().put_value(key, value)

    def _read_value(self, key: str) -> Any:
        """Return the value of `_write_value`, or None."""
        return super().get_value(key)

    @override
    def run(
        self, kernel: Kernel, model: Model, samples: torch.Tensor, learning_rate: float, access: Access, salt: int
    ) -> None:
        self._refuse_on_device("worker.kernels.run(...) runs a native kernel of CPUs")
        waited_s = kernel(model, samples, learning_rate, access, salt)
        self.waits.add_lock_waits(waited_s or 0.0, time.perf_counter())  # a user's kernel may return nothing

    def background(self, activity: Callable[[], None]) -> None:
        """Start a background activity as a thread of this process."""
        self._has_background = True
        self._background.start(activity)

    def all_ranks(self) -> dist.ProcessGroup:
        """Return the group of all ranks, which was connected before the clock started."""
        assert self.everybody is not None
        return self.everybody

    def meet(self, num_workers: int) -> None:
        """Wait at a barrier for all workers.

        Raises:
            WorkerFailed: if the wait exceeds the timeout.
        """
        timeout_s = self.crew.timeout_s
        self.settle()
        try:
            with self.waits.recorded(MEETING):
                self.line.ask(Arrived("meet", num_ranks=num_workers), timeout_s)
        except TimeoutError:
            raise waited_in_vain(self._name, timeout_s) from None
        self._background.check()

    @override
    def barrier(self, num_ranks: int) -> None:
        with self.waits.recorded(MEETING):
            self.line.ask(Arrived("checkpoint", num_ranks=num_ranks))

    @override
    def all_reduce_aside(self, tensor: torch.Tensor, operation: Any) -> None:
        assert self.aside is not None
        gloo_threads.note_pause()  # keeps this evaluation from changing how gloo's threads are scheduled
        # A background activity may be using NCCL too, and the GPU kernels of two threads could then deadlock.
        self.aside.all_reduce(tensor, operation, may_use_nccl=not self._has_background)

    def spend(self, seconds: float, idle: bool) -> None:
        """Synchronize the device, then sleep for `seconds`. These count as a wait if `idle`, and else as computing."""
        self.settle()
        begin_s = time.perf_counter()
        begin_cpu_s = time.thread_time()
        with self.waits.recorded(IDLE) if idle else nullcontext():
            spend(seconds, self._background.check)
        imitated_s = 0.0 if idle else time.perf_counter() - begin_s
        self.spent_s += imitated_s - (time.thread_time() - begin_cpu_s)  # the sleep's own CPU time is no computing

    def lock(self, name: str) -> AbstractContextManager[None]:
        """Return a lock that only one thread, of all ranks, may hold at a time."""
        self._background.check()
        self.settle()
        return held(self._own_locks if name == self._turn else self._locks, name, self._name, self.waits)

    @override
    def rest(self, seconds: float) -> None:
        super().rest(seconds)
        if self.straggler is not None:
            self.straggler.forget_work()
        self._join_pause()

    def _join_pause(self) -> None:
        """Sleep with the clock stopped for as long as the runner pauses the workers to evaluate (`pauses.py`)."""
        if self.flag.is_raised:
            self.settle()
            with self.clock.stopped():
                self.flag.wait(self._counters, self._check_during_pause)

    @override
    def dealt(self, num_samples: int) -> None:
        """Use the moment at which the worker gets a batch: slow a straggler, join a pause, and record the step."""
        if self.straggler is not None:
            self.straggler.lag()
        self._join_pause()
        if self._has_background:
            gloo_threads.give_way()  # lets a background activity run now, and not only after this thread's time slice
        if len(self.steps) < self._events_kept:
            self.steps.append(self.stopwatch.now())

    @override
    def waiting_for_data(self) -> AbstractContextManager[None]:
        return nullcontext() if self.clock.is_paused else self.waits.for_data(self.stopwatch)

    def _check_during_pause(self) -> None:
        gloo_threads.note_pause()
        self._background.check()

    def advance(self, samples: int) -> None:
        """Count samples for the progress bar. The counter is rarely updated, since it may be on another host."""
        self._uncounted += samples
        if (now_s := time.perf_counter()) >= self._counted_s + ADVANCE_S:
            self._counters.add("advanced", self._uncounted)
            self._uncounted = 0
            self._counted_s = now_s

    @override
    def totals(self) -> dict[str, Any]:
        return {SENT: self.meter.sent_bytes, THROUGH_HOST: self.meter.host_bytes} if self.meter else {}

    @override
    def leave_out_bytes(self, size_bytes: int) -> None:
        if self.meter is not None:
            self.meter.leave_out_bytes(size_bytes)

    def publish(self) -> None:
        """Send the measurements so far, since this process may be killed next."""
        self.line.say(WorkerMeasurements(copied(self.measures)))

    def settle(self) -> None:
        """Synchronize the GPU, if there is one, and run the checks that were waiting for its values."""
        if self.device.type == "cuda":
            torch.cuda.synchronize(self.device)
            make_checks()

    def settle_model(self) -> None:
        """Wait for the current stream only, so that a collective on NCCL's stream stays in flight."""
        if self.device.type == "cuda":
            torch.cuda.current_stream(self.device).synchronize()

    def finish(self) -> None:
        """Wait for the background activities."""
        self._background.finish()

    def _refuse_on_device(self, need: str) -> None:
        if self.device.type != "cpu":
            raise UserError(f"{need}, which a CUDA device does not have: use hardware=cpu")

    @override
    def _forget_work(self) -> None:
        super()._forget_work()
        self.spent_s = self.waits.data_cpu_s = 0.0

    def _report_failure(self, error: BaseException) -> None:
        say_failed(self.line, as_failure(f"a background activity of {self._name}", error))


def say_failed(line: ManagerLine, failure: Exception) -> None:
    """Report, from any thread, that this rank cannot continue."""
    with suppress(BrokenPipeError, ConnectionResetError):  # the process that runs the ranks has given up
        line.say(Failed(failure, time.perf_counter()))
