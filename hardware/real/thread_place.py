"""The `Place` of a worker that runs as a thread."""

import time
from array import array
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import override

import numpy as np
import torch

from hardware.real.control.host_place import HostPlace
from hardware.real.control.locks import held
from hardware.real.cores.placement import allocate
from hardware.real.timing.breakdown import Details
from hardware.real.timing.spending import spend
from hardware.real.timing.waits import Waits
from hardware.real.workers.crew import Background
from hardware.real.workers.messages import Arrived
from hardware.timeline import IDLE, MEETING
from harness.core.contract.kernel_job import KernelJob
from harness.core.contract.observation import MeasuredNote, Observation
from harness.core.contract.rows import Rows
from harness.core.serialization.spool import hold_or_spool
from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model
lazy from hardware.real.threads import _ThreadedRun


@dataclass(frozen=True)
class PlacedTensor:
    """A shared tensor, with the manifest's entry on its NUMA placement."""

    name: str
    tensor: torch.Tensor
    placed: dict[str, object]


class ThreadPlace(HostPlace):
    """Provides shared tensors, barriers, locks and time to a worker that runs as a thread."""

    runs_jobs = True  # it can run a whole loop over chunks in compiled code; see `run_job`

    def __init__(self, rank: int, run: _ThreadedRun) -> None:
        self.rank = rank
        self.num_workers = run.crew.num_workers
        self.node = run.crew.nodes[rank]
        self.num_nodes = run.crew.num_nodes
        self.num_memories = len(run.crew.numa_nodes)
        self.device = torch.device("cpu")
        self.kernel_s = 0.0  # the seconds of computing so far
        self.waits = Waits(run.crew.events_kept)
        self.steps = array("d")  # for the timeline: the host times at which the first batches began
        self.kernels = array("d")  # for the timeline: the begin and the end of each of the first kernel calls
        self._events_kept = run.crew.events_kept
        self._run = run
        self._num_shared = 0  # how often this worker has called `shared`
        self._is_in_job = False
        self._kernel: Kernel | None = None  # the last kernel that ran
        self._background = Background(run.crew.timeout_s, self._report_failure)

    @property
    @override
    def nodes(self) -> tuple[int, ...]:
        return tuple(self._run.crew.nodes)

    @property
    @override
    def probes_from(self) -> float:
        return self._run.flag.probes_from

    @override
    def add(self, counter: str, amount: int) -> int:
        self._leave_if_stopping()
        return self._run.counters.add(counter, amount)

    @override
    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        if self.straggler is not None:
            self.straggler.lag()
        self._leave_if_stopping()
        return self._run.counters.count(samples, updates, alone)

    @override
    def swap(self, counter: str, expected: int, desired: int) -> int:
        return self._run.counters.swap(counter, expected, desired)

    def shared(self, name: str, tensor: torch.Tensor, node: int | None) -> torch.Tensor:
        """Return a tensor that all threads share, placed on `node` or by the policy, and initialised by rank 0."""
        crew = self._run.crew
        if self.rank == 0:
            common, policy = allocate(tensor.shape, tensor.dtype, crew.policy(node), crew.numa_nodes)
            self._run.shared.append(PlacedTensor(name, common.copy_(tensor.detach()), crew.placed(node, policy)))
        self._run.meet(self.rank, Arrived.to_share(name, tensor, node))  # a barrier, so that rank 0 has appended it
        self._num_shared += 1
        return self._run.shared[self._num_shared - 1].tensor  # every worker's n-th call returns the n-th tensor

    @override
    def gather(self, source: Rows, target: Rows, rows: torch.Tensor, begin: int, end: int) -> None:
        self._leave_if_stopping()
        begin_s = time.perf_counter()
        super().gather(source, target, rows, begin, end)
        self._record_computing_since(begin_s)

    @override
    def run(
        self,
        kernel: Kernel,
        model: Model,
        samples: torch.Tensor,
        learning_rate: float,
        access: Access,
        salt: int,
    ) -> None:
        self._leave_if_stopping()
        self._note_kernel(kernel, model, access)
        begin_s = time.perf_counter()
        waited_s = kernel(model, samples, learning_rate, access, salt)
        self.record_computing(begin_s, time.perf_counter(), waited_s or 0.0)  # a user's kernel may return nothing

    @override
    def run_job(self, job: KernelJob) -> int:
        with self.clock.paused():  # `stretches.train` puts only the time in compiled code back on the clock
            self._note_kernel(job.kernel, job.model, job.access)
            if job.merge is not None:  # compiled code merges without calling `merge`, so record the same here
                self._run.may_lose.add(self.num_workers > 1 and self._run.holds(job.merge.model))
            self._is_in_job = True
            visits = self._run.stretches.train(self, job)
            self._is_in_job = False
        return visits

    def merge(self, model: torch.Tensor, known: torch.Tensor, common: torch.Tensor, share: float) -> None:
        """Merge a replica into the common model. Workers that share the replica may lose updates, even with locks."""
        is_replica_shared = self.num_workers > 1 and self._run.holds(model)
        self._run.may_lose.add(is_replica_shared)  # a set of bools; if none is True, the run reports no lost updates
        begin_s = time.perf_counter()
        super().merge(model, known, common, share)
        self._record_computing_since(begin_s)

    def background(self, activity: Callable[[], None]) -> None:
        """Start a background activity as another thread on the same CPUs."""
        self._background.start(activity)

    def meet(self, num_workers: int) -> None:
        """Wait at a barrier for all workers; a run with threads has no servers."""
        self._leave_if_stopping()
        with self.waits.recorded(MEETING):
            self._run.meet(self.rank, Arrived("meet"), self._run.crew.timeout_s)

    @override
    def barrier(self, num_ranks: int) -> None:
        with self.waits.recorded(MEETING):
            self._run.meet(self.rank, Arrived("checkpoint"))

    def spend(self, seconds: float, idle: bool) -> None:
        """Sleep for `seconds`."""
        begin_s = time.perf_counter()
        with self.waits.recorded(IDLE) if idle else nullcontext():
            spend(seconds, self._leave_if_stopping)
        if not idle:
            self._record_computing_since(begin_s)

    def lock(self, name: str) -> AbstractContextManager[None]:
        """Return a lock that only one thread may hold at a time."""
        self._leave_if_stopping()
        return held(self._run.locks, name, f"worker {self.rank}", self.waits)

    @override
    def rest(self, seconds: float) -> None:
        super().rest(seconds)
        if self.straggler is not None:
            self.straggler.forget_work()
        self._join_pause()

    def _join_pause(self) -> None:
        """Wait with a stopped clock if the runner has paused all workers for an evaluation; see `pauses.py`."""
        if self._run.flag.is_raised:
            with self.clock.stopped():
                self._run.flag.wait(self._run.counters, self._leave_if_stopping)

    @override
    def dealt(self, num_samples: int) -> None:
        if self._is_in_job:  # `run_job` only queues this batch, and compiled code trains on it later
            return
        if self.straggler is not None:
            self.straggler.lag()
        self._join_pause()
        if len(self.steps) < self._events_kept:
            self.steps.append(time.perf_counter())

    @override
    def report(self, observation: Observation) -> None:
        monitor = self._run.monitor
        self._run.observations.append(monitor.keep(hold_or_spool(observation, monitor.folder)))

    @override
    def note_measured(self, note: MeasuredNote) -> None:
        self._run.monitor.add_note(note)

    @override
    def publish(self) -> None:
        self._run.publish(self.rank, self.measures)

    def details(self) -> Details:
        """Return the events for the run's timeline."""
        spans_s = np.array(self.kernels).reshape(-1, 2)  # (kernel calls, begin and end)
        steps_s = np.array(self.steps)
        return Details(self._events_kept, steps_s, spans_s, collectives={}, messages=(), waits=self.waits.names)

    def finish(self) -> None:
        """Wait for the background activities."""
        self._background.finish()

    def record_computing(self, begin_s: float, now_s: float, waited_s: float = 0.0) -> None:
        """Record a span of host time as computing, except for the seconds of waiting for locks."""
        self.waits.add_lock_waits(waited_s, now_s)
        end_s = now_s - waited_s
        self.kernel_s += end_s - begin_s
        if len(self.kernels) < 2 * self._events_kept:
            self.kernels.extend((begin_s, end_s))

    def _record_computing_since(self, begin_s: float) -> None:
        self.record_computing(begin_s, time.perf_counter())

    def _note_kernel(self, kernel: Kernel, model: Model, access: Access) -> None:
        """Record whether this call of a kernel may lose updates, and which tensors a new kernel uses."""
        writes_shared_memory = kernel.adds_beyond_model or self._run.holds(model)  # `holds` means "is shared"
        self._run.may_lose.add(access.locking == "none" and self.num_workers > 1 and writes_shared_memory)
        if kernel is not self._kernel:
            self._kernel = kernel
            self._run.note(self.rank, kernel, model)

    @override
    def _forget_work(self) -> None:
        super()._forget_work()
        self.kernel_s = 0.0

    def _report_failure(self, error: BaseException) -> None:
        self._run.fail(f"a background activity of worker {self.rank}", error)

    def _leave_if_stopping(self) -> None:
        self._run.leave_if_stopping()
        self._background.check()
