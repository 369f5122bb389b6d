"""Runs workers as processes: the parent's side.

Processes come from a fork server that has already imported torch, so a second run starts in tens of milliseconds, and
many workers start as fast as two. The parent only listens: it runs the workers' barriers, takes their snapshots,
notices dead processes, and ends the remaining ones.
"""

import os
import signal
import time
from collections.abc import Callable, Container
from contextlib import suppress
from functools import partial
from itertools import cycle, islice
from multiprocessing.connection import Connection, wait
from typing import Any, Self

from hardware.base import Execution
from hardware.real.control.counters import SharedCounters, processed
from hardware.real.control.interruptible import interruptible
from hardware.real.control.pauses import PauseFlag, Pauses, may_postpone_pauses
from hardware.real.control.signals import deaf, suspending, terminable
from hardware.real.cores import simd
from hardware.real.cores.segment import Segment
from hardware.real.timing.breakdown import shares_of
from hardware.real.transport.choice import Transport
from hardware.real.transport.progress import create_segment
from hardware.real.workers import worker_process
from hardware.real.workers.conclusion import conclude
from hardware.real.workers.crew import Crew, as_failure
from hardware.real.workers.fork_server import explained, start_fork_server
from hardware.real.workers.messages import (
    Arrived,
    Failed,
    Finished,
    Observed,
    Spooled,
    WorkerMeasurements,
    disagreement,
)
from hardware.real.workers.parcel import Parcel
from hardware.real.workers.process_place import SENT_STRIDE, Launch
from hardware.real.workers.rendezvous import Rendezvous
from hardware.real.workers.snapshot_log import SnapshotLog
from harness.core.checkpoints.attempt import Killed
from harness.core.contract.counters import COUNTERS
from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import Note, Observation
from harness.core.measuring.measures import Measures, so_far
from harness.core.program.program import Program
from harness.core.serialization.spool import Unpacker
from harness.data_files import reads
from harness.environment.limits import allow_files_for
from harness.environment.processes import is_stopped
from harness.errors import RanOutOfMemory, WaitedInVain, WorkerFailed

PROGRESS_S = 0.25  # seconds between two calls of `progress`
LEAD_S = 0.001  # seconds from the parent's answer to the barrier "start" until the clock starts
SETTLE_S = 0.5  # seconds to wait after a first failure, which may be only the consequence of another failure
# The run fails if this many checks in a row, `PROGRESS_S` apart, find a worker's process stopped by a signal.
STOPPED_LOOKS = 20  # Ctrl-Z does not count, since it stops the checks too
RANKS_PER_LOOK = 4  # one such check reads only this many ranks, in turn, since it takes time from a worker's core
GRACE_S = 2.0  # seconds that a process gets to end by itself, and again after SIGTERM


def run_in_processes(
    crew: Crew, program: Program, progress: Callable[[int], None], transport: Transport = "gloo"
) -> Execution:
    """Run a program on one process per worker; see `Hardware.execute`."""
    allow_files_for(crew.num_workers)
    try:
        interruptible(partial(worker_process.warm_up_model, program))
        parcel = Parcel(program)
    except Exception as error:
        return Execution(failure=as_failure("the program, before any worker started,", error))
    try:
        with terminable(), _Parent(crew, program, parcel, Monitor.of(progress), transport) as parent:
            try:
                parent.listen()
            except KeyboardInterrupt as interrupt:
                parent.fail(interrupt)
            return parent.execution()
    except WorkerFailed as failure:
        return Execution(failure=failure)


class _Parent:
    """The processes of one run, and their messages."""

    def __init__(self, crew: Crew, program: Program, parcel: Parcel, monitor: Monitor, transport: Transport) -> None:
        self._crew = crew
        self._program = parcel  # the program, packed for the workers
        self._monitor = monitor
        self._saves = program.attempt.folder is not None  # workers that save checkpoints ignore SIGTERM
        self._shares = shares_of(program, crew.num_workers)  # the fraction of the run that each rank's pauses delay
        self._names = [program.name_of(rank, crew.num_workers) for rank in range(crew.num_workers)]

        # The parent shares this memory with the workers. The keys of `_common` are fields of `Launch`.
        self._common = {name: Segment() for name in ("locks", "shared", "values")}
        self._common["counters"] = Segment(8 * len(COUNTERS))
        self._common["sent"] = Segment(8 * SENT_STRIDE * crew.num_workers)
        if transport == "shared_memory":
            self._common["transport"] = create_segment(crew.num_workers)
        self._flag = PauseFlag()
        self._unpackers = [Unpacker() for _ in crew.cpus]
        self._snapshots = [SnapshotLog() for _ in crew.cpus]
        self._counters = SharedCounters(self._common["counters"])
        workers = program.workers(crew.num_workers)
        self._pauses = Pauses(
            self._flag,
            self._counters,
            monitor,
            workers,
            crew.timeout_s,
            self._has_snapshots,
            self._take_snapshots,
            may_postpone=may_postpone_pauses(program),
            keeps_gaps=not program.algorithm.synchronous,
        )

        # The fork server preloads the modules that define the algorithm, the problem and their base classes.
        classes = [*type(program.algorithm).__mro__, *type(program.problem).__mro__]
        self._context = start_fork_server([cls.__module__ for cls in classes])
        self._rendezvous = Rendezvous()
        self._processes: list[Any] = []
        self._pipes: list[Connection] = []
        self._open: dict[Connection, int] = {}  # the rank of each pipe that may still deliver messages

        # These record what the workers have reported, and how they have ended. The dicts have ranks as keys.
        self._arrived: dict[int, Arrived] = {}  # the ranks that wait at a barrier
        self._observations: list[Observation] = []
        self._measured: dict[int, Measures] = {}
        self._finished: dict[int, Finished] = {}
        self._failures: list[Failed] = []
        self._ended: set[int] = set()  # the ranks that have passed the last barrier
        self._stopped: dict[int, int] = {}  # how many checks in a row have found each rank's process stopped
        self._start_s = 0.0

    def __enter__(self) -> Self:
        try:
            for rank in range(self._crew.num_workers):
                self._start_worker(rank)
        except BaseException:
            self._stop_workers()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_workers()

    def listen(self) -> None:
        """Serve the workers until all have ended or one has failed."""
        next_progress_s = next_pause_s = time.perf_counter() + PROGRESS_S
        progress = self._monitor  # a call of the monitor reports the processed samples
        ranks_in_turn = cycle(range(self._crew.num_workers))
        with suspending(self._processes):  # passes Ctrl-Z on to the workers
            while not self._failures and len(self._ended) < self._crew.num_workers:
                self._serve_workers(min(next_progress_s, next_pause_s) - time.perf_counter())
                if time.perf_counter() >= next_pause_s:
                    wait_s = self._pauses.look()  # begins or ends a pause of all workers for an evaluation
                    next_pause_s = wait_s + time.perf_counter()
                if time.perf_counter() >= next_progress_s:
                    progress(processed(self._counters))
                    ranks_to_check = {*islice(ranks_in_turn, RANKS_PER_LOOK), *self._stopped}
                    self._fail_if_stopped(STOPPED_LOOKS, ranks_to_check)
                    next_progress_s = time.perf_counter() + PROGRESS_S

        # After a failure, look for its cause: another failure, or a stopped process for which the others have waited.
        settled_s = time.perf_counter() + SETTLE_S
        while self._failures and self._open and time.perf_counter() < settled_s:
            self._serve_workers(settled_s - time.perf_counter())
        if self._have_only_waits_failed():
            self._fail_if_stopped(min_looks=1, ranks=range(self._crew.num_workers))
        progress(processed(self._counters))

    def fail(self, error: BaseException) -> None:
        """Record why the run ends; this reason takes precedence over the workers' failures."""
        self._failures.append(Failed(error, float("-inf")))  # `_choose_failure` takes the earliest one

    def execution(self) -> Execution:
        """Return the result of the run."""
        self._take_snapshots()
        observations = sorted(self._observations, key=lambda observation: observation.samples)
        execution = Execution(observations=observations, failure=self._choose_failure())
        if self._failures:
            execution.add_measures(so_far(list(self._measured.values())))  # what the ranks had sent before the failure
            return execution
        finished = [self._finished[rank] for rank in range(self._crew.num_workers)]
        conclude(execution, finished, self._start_s, self._shares, self._names, self._pauses.spans)
        return execution

    def _start_worker(self, rank: int) -> None:
        parent_end, worker_end = self._context.Pipe()
        launch = Launch(
            rank=rank,
            name=self._names[rank],
            crew=self._crew,
            environment=dict(os.environ) | reads.environment() | simd.environment(self._crew.simd),
            program=self._program,
            connection=worker_end,
            rendezvous=self._rendezvous,
            flag=self._flag,
            saves=self._saves,
            folder=self._monitor.folder,
            snapshots=self._snapshots[rank],
            **self._common,
        )
        process = self._context.Process(target=worker_process.main, args=(launch,), name=f"worker {rank}")
        self._processes.append(process)
        self._pipes.append(parent_end)
        with explained():
            process.start()
        worker_end.close()
        self._open[parent_end] = rank

    def _serve_workers(self, timeout_s: float) -> None:
        """Wait for messages and for the ends of processes, handle them, and release a barrier that all have reached."""
        sentinels = {self._processes[rank].sentinel: pipe for pipe, rank in self._open.items()}
        for ready in wait([*self._open, *sentinels], max(timeout_s, 0.0)):
            if isinstance(ready, Connection):
                self._receive_message(ready)
            elif sentinels[ready] in self._open:
                self._reap_process(sentinels[ready])
        self._release_barrier()

    def _receive_message(self, pipe: Connection) -> bool:
        """Take one message, and return whether more may follow."""
        rank = self._open[pipe]
        try:
            message = pipe.recv()
        except EOFError, ConnectionResetError:
            return False  # the process's sentinel reports its end
        match message:
            case Arrived():
                self._arrived[rank] = message
            case Spooled():
                self._take_snapshots()
            case WorkerMeasurements():
                self._measured[rank] = message.measures
            case Finished():
                self._finished[rank] = message
            case Failed():
                self._failures.append(message)
                del self._open[pipe]
                return False
        return True

    def _has_snapshots(self) -> bool:
        return any(log.has_more for log in self._snapshots)

    def _take_snapshots(self) -> None:
        for log, unpacker in zip(self._snapshots, self._unpackers, strict=True):
            for message in log.take():
                if isinstance(message, Note):
                    self._monitor.add_note(message)
                else:
                    self._observations.append(self._monitor.keep(unpacker.unpack(message.packed, message.files)))

    def _reap_process(self, pipe: Connection) -> None:
        """Take the last messages of a process that has ended, then record how it ended."""
        rank = self._open[pipe]
        while pipe in self._open and pipe.poll() and self._receive_message(pipe):
            pass
        has_reported_failure = self._open.pop(pipe, None) is None  # a `Failed` message has removed the pipe already
        if not has_reported_failure and rank not in self._ended:
            self._processes[rank].join()
            # A death explains the broken connections of all other workers, which may have been reported first.
            is_killed = self._processes[rank].exitcode == -signal.SIGKILL
            self.fail((RanOutOfMemory if is_killed else WorkerFailed)(self._describe_exit(rank)))

    def _fail_if_stopped(self, min_looks: int, ranks: Container[int]) -> None:
        """Fail the run if `min_looks` checks in a row have found the process of one of these ranks stopped."""
        checked = [rank for rank in self._open.values() if rank in ranks]
        stopped = [rank for rank in checked if is_stopped(self._processes[rank].pid)]
        self._stopped = {rank: self._stopped.get(rank, 0) + 1 for rank in stopped}
        for rank, num_looks in self._stopped.items():
            if num_looks >= min_looks:
                who = f"{self._names[rank]} (pid {self._processes[rank].pid})"
                self.fail(WorkerFailed(f"{who} was stopped by a signal (SIGSTOP), and the others wait for it"))
                return

    def _describe_exit(self, rank: int) -> str:
        process = self._processes[rank]
        who = f"{self._names[rank]} (pid {process.pid})"
        code = process.exitcode
        if code >= 0:  # a negative code is the number of a signal
            return f"{who} ended with exit code {code} in mid-run: see what it printed"
        if -code == signal.SIGABRT and self._crew.backend == "nccl":
            return (
                f"{who} was aborted (SIGABRT), as NCCL's watchdog does after a wait of hardware.timeout_s="
                f"{self._crew.timeout_s:g} s: see what it printed, or let hardware=sim_dgx find the deadlock"
            )
        return f"{who} was killed by signal {-code} ({signal.Signals(-code).name})"

    def _release_barrier(self) -> None:
        """Answer a barrier once all its ranks wait. Some barriers are for the first ranks only, without the servers."""
        barrier_sizes = (arrival.num_ranks for arrival in self._arrived.values() if arrival.num_ranks)
        num_ranks = min(barrier_sizes, default=self._crew.num_workers)
        if any(rank not in self._arrived for rank in range(num_ranks)):
            return
        arrived = {rank: self._arrived.pop(rank) for rank in range(num_ranks)}
        for rank, arrival in arrived.items():
            if arrival != arrived[0]:
                self._failures.append(Failed(disagreement(arrived[0], self._names[rank], arrival), time.perf_counter()))
                return
        answer = self._answer_barrier(arrived[0])
        for pipe in self._pipes[:num_ranks]:
            with suppress(BrokenPipeError):  # the worker has died meanwhile; its sentinel reports the death
                pipe.send(answer)

    def _answer_barrier(self, arrived: Arrived) -> float | int | None:
        """Do the parent's part of a barrier, and return the answer for the workers; `messages.py` lists them."""
        if arrived.place == "start":
            self._start_s = time.perf_counter() + LEAD_S
            self._monitor.began(self._start_s)
            return self._start_s
        if arrived.place == "shared":
            return self._common["shared"].grow(arrived.length_bytes)
        if arrived.place == "end":
            self._ended.update(range(self._crew.num_workers))
        return None

    def _choose_failure(self) -> BaseException | None:
        """Return why the run has failed: a planned fault, or else the earliest error. Return None after a success."""
        if not self._failures:
            return None
        is_interrupted = any(isinstance(failed.error, KeyboardInterrupt) for failed in self._failures)
        killed_ns = self._counters.value("killed_ns")  # when a worker has killed itself for a planned fault; else 0
        if killed_ns and not is_interrupted:
            return Killed(host_s=killed_ns / 1e9)
        first_error = min(self._failures, key=lambda failed: failed.host_s).error
        silent = [self._names[rank] for rank in self._open.values() if rank not in self._finished]
        if not self._have_only_waits_failed() or not silent:
            return first_error
        return WaitedInVain(f"{first_error}; no answer from {' and '.join(silent)}")

    def _have_only_waits_failed(self) -> bool:
        """Return whether all failed workers failed only because they waited for other workers."""
        return bool(self._failures) and all(isinstance(failed.error, WaitedInVain) for failed in self._failures)

    def _stop_workers(self) -> None:
        """End every process and release all resources, whatever state they are in."""
        with deaf():  # ignores Ctrl-C and SIGTERM
            self._end_processes()
            self._release_resources()

    def _end_processes(self) -> None:
        """Let the processes of a successful run end by themselves. End all that remain by signals."""
        started = [process for process in self._processes if process.pid is not None]
        if len(self._ended) == self._crew.num_workers and not self._failures:
            _join_processes(started)
        for rank in self._stopped:
            self._processes[rank].kill()  # a stopped process reacts to no other signal
        if not self._saves:  # workers that save checkpoints ignore SIGTERM
            for process in started:
                process.terminate()
            _join_processes(started)
        for process in started:
            process.kill()
        _join_processes(started)
        for process in started:
            if process.exitcode is not None:  # on a busy machine, a killed process may not have ended yet
                process.close()

    def _release_resources(self) -> None:
        """Close the pipes and the shared memory, and delete the files of snapshots that were never taken."""
        for pipe in self._pipes:
            pipe.close()
        untaken = [message for log in self._snapshots for message in log.take()]
        for message in untaken:
            if isinstance(message, Observed):
                for file in message.files:
                    os.unlink(file.path)
        segments: list[Any] = [self._program, *self._common.values(), self._flag, *self._snapshots]
        for segment in (*segments, self._rendezvous):
            segment.close()


def _join_processes(processes: list[Any]) -> None:
    deadline_s = time.perf_counter() + GRACE_S
    for process in processes:
        process.join(max(0.0, deadline_s - time.perf_counter()))
