"""A pool of processes, as many as there are cores and memory for, that end with the pool's block or with their parent.

No process is a fork of the parent. That may have run autograd, CUDA or a user's code, whose threads do not survive a
fork, and whose open files would share their positions.

A job's memory is unknown before it runs, so the pool measures it. A job begins only if all running ones can grow
to the largest size seen so far. If they outgrow the memory all the same, the youngest that allows it is preempted: it
is killed, and begins again after another has ended. One job always runs. A job's own child processes do not count
towards its size, since forks share most of their memory, but they reduce the free memory.
"""

import math
import pickle
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import count
from multiprocessing.connection import wait
from tempfile import TemporaryFile
from typing import Any, Self

from harness.environment.child_signals import pass_on_suspension
from harness.environment.claims import try_preemption
from harness.environment.limits import allow_files_for, free_bytes
from harness.environment.pool_process import PoolProcess
from harness.environment.processes import describe_exit, read_allocated_bytes
from harness.errors import UserError
from harness.hidden_devices import NO_DEVICES, keeps_devices

LOOK_S = 0.1  # the interval at which memory is measured
RESERVE = 0.1  # the fraction of the pool's memory that stays free, for the growth between two measurements
EXIT_S = 10.0  # the time that an idle process gets for its exit handlers


class ProcessDied(UserError):
    """The process of a job has ended without an answer, `took_s` seconds after the job began."""

    took_s = 0.0


class ProcessPool[Job, Result]:
    """Calls a function for many jobs. A process starts when it gets its first job, and then takes further ones.

    Args:
        function: computes the result of a job, and may be called again for it. Its errors are raised in the parent.
        cores: the core of each process. Without one, a simulation would stay on whichever core it begins.
        context: the `multiprocessing` context that starts the processes, by "forkserver" or "spawn".
        death_message: the message of `ProcessDied`, in which "{}" stands for words such as "exited with code 1".
        needs_devices: whether the jobs use a GPU. Otherwise the processes see none, unless the user keeps them.

    Attributes:
        peak_bytes: the most memory that any process has had.
        was_short_of_memory: whether a job has had to wait for memory while a core was free.
    """

    def __init__(
        self,
        function: Callable[[Job], Result],
        *,
        cores: Sequence[int],
        context: Any,
        death_message: str,
        needs_devices: bool = False,
    ) -> None:
        self._function = pickle.dumps(function)
        self._cores = cores
        self._context = context
        self._death_message = death_message
        self._environment = {} if needs_devices or keeps_devices() else NO_DEVICES
        self._processes: list[PoolProcess] = []
        self._numbers = count()  # a job's number goes from `_waiting` to a process's `job`, and then to `_answers`
        self._jobs: dict[int, Job] = {}  # by their numbers, until their results are asked for
        self._waiting: deque[int] = deque()  # a preempted job returns to the front
        self._answers: dict[int, bytes | ProcessDied] = {}  # the pickles of `pool_process._answer_job`, or deaths
        self._has_preempted = False  # whether a job was preempted since the last one ended; if so, none joins the rest
        self._stack = ExitStack()
        self.peak_bytes = 0
        self.was_short_of_memory = False

    def __enter__(self) -> Self:
        allow_files_for(len(self._cores))
        self._claims = self._stack.enter_context(TemporaryFile("a+b")).fileno()
        self._stack.enter_context(pass_on_suspension(self._signal_groups))
        return self

    def __exit__(self, *_: object) -> None:
        with self._stack:
            self._end_processes(list(self._processes))

    def run_in_order(self, jobs: Iterable[Job]) -> Iterator[Result]:
        """Queue jobs behind those of earlier calls, and return an iterator over their results, in the jobs' order.

        After the iterator has raised a job's error or `ProcessDied`, it goes on with the next job.
        """
        return map(self._take_result, self._queue_jobs(jobs))

    def run_unordered(self, jobs: Iterable[Job]) -> Iterator[tuple[Job, Result]]:
        """Yield each job with its result, as soon as it has ended."""
        pending = self._queue_jobs(jobs)
        while pending:
            self._receive_answers()
            while ended := pending.keys() & self._answers.keys():
                number = min(ended)
                yield pending.pop(number), self._take_result(number)

    def stop_jobs(self, timeout_s: float) -> None:
        """Drop the waiting jobs, interrupt the running ones, and wait until these have ended."""
        self._waiting.clear()
        for process in self._list_busy():
            process.interrupt()
        until_s = time.monotonic() + timeout_s
        for process in self._list_busy():
            wait([process.pipe, process.sentinel], max(0.0, until_s - time.monotonic()))

    def _queue_jobs(self, jobs: Iterable[Job]) -> dict[int, Job]:
        numbered = {next(self._numbers): job for job in jobs}
        self._jobs |= numbered
        self._waiting.extend(numbered)
        self._begin_jobs()
        return numbered

    def _take_result(self, number: int) -> Result:
        while number not in self._answers:
            self._receive_answers()
        del self._jobs[number]
        answer = self._answers.pop(number)
        if isinstance(answer, ProcessDied):
            raise answer
        result, error, trace = pickle.loads(answer)
        if error is not None:
            raise error from RuntimeError(f"in a process of the pool:\n{trace}")
        return result

    def _receive_answers(self) -> None:
        """Wait up to `LOOK_S` for jobs to end, and then fit the number of running jobs to the memory."""
        busy = self._list_busy()
        ready = wait([process.pipe for process in busy] + [process.sentinel for process in busy], LOOK_S)
        for process in busy:
            if process.pipe in ready or process.sentinel in ready:
                assert process.job is not None
                self._answers[process.job] = process.receive_answer() or self._report_death(process)
                process.job = None
                self._has_preempted = False
        self._free_memory()
        self._begin_jobs()

    def _report_death(self, process: PoolProcess) -> ProcessDied:
        self._processes.remove(process)
        wait([process.sentinel], EXIT_S)  # its pipe may have closed before it exits
        death = ProcessDied(self._death_message.format(describe_exit(process.kill())))
        death.took_s = time.monotonic() - process.began_s
        return death

    def _begin_jobs(self) -> None:
        while self._waiting and len(self._list_busy()) < len(self._cores):
            if self._list_busy() and not self._has_room_for_job():
                self.was_short_of_memory = True
                return
            process = self._find_idle_process()
            number = self._waiting.popleft()
            process.begin_job(number, self._jobs[number])

    def _find_idle_process(self) -> PoolProcess:
        """Return an idle process, which is started if there is none."""
        for process in self._list_idle():
            if not wait([process.sentinel], 0):
                return process
            self._end_processes([process])  # it has died between two jobs
        free_cores = Counter(self._cores) - Counter(process.core for process in self._processes)
        core = next(iter(free_cores))
        self._processes.append(PoolProcess(self._context, self._function, core, self._claims, self._environment))
        return self._processes[-1]

    def _measure_memory(self) -> tuple[int, int]:
        """Return the bytes that the processes have together, and the most that they may have."""
        sizes = [read_allocated_bytes(process.pid) for process in self._processes]
        self.peak_bytes = max([self.peak_bytes, *sizes])
        return sum(sizes), math.floor((1 - RESERVE) * (sum(sizes) + free_bytes()))

    def _has_room_for_job(self) -> bool:
        _, limit_bytes = self._measure_memory()
        return not self._has_preempted and (len(self._list_busy()) + 1) * self.peak_bytes <= limit_bytes

    def _free_memory(self) -> None:
        """End idle processes, and then preempt the youngest jobs, until the rest fit into the memory."""
        youngest_first = sorted(self._list_busy(), key=lambda process: -process.began_s)
        for process in [*self._list_idle(), *youngest_first]:
            taken_bytes, limit_bytes = self._measure_memory()
            if taken_bytes <= limit_bytes or len(self._processes) == 1:
                return
            with try_preemption(self._claims, process.pid) as is_allowed:
                if is_allowed:
                    self._end_processes([process])
            if is_allowed and process.job is not None:
                self._waiting.appendleft(process.job)
                self._has_preempted = True

    def _end_processes(self, processes: Sequence[PoolProcess]) -> None:
        """Let idle processes exit, and kill busy ones."""
        idle = [process for process in processes if process.job is None]
        until_s = time.monotonic() + EXIT_S
        try:
            for process in idle:
                process.pipe.close()
            for process in idle:
                wait([process.sentinel], max(0.0, until_s - time.monotonic()))
        finally:
            for process in processes:
                process.kill()
                self._processes.remove(process)

    def _signal_groups(self, number: int) -> None:
        for process in self._processes:
            process.signal_group(number)

    def _list_busy(self) -> list[PoolProcess]:
        return [process for process in self._processes if process.job is not None]

    def _list_idle(self) -> list[PoolProcess]:
        return [process for process in self._processes if process.job is None]
