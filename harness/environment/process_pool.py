"""A pool of processes that are pinned to cores, and that end with the pool's block or with their parent.

Each process has a pipe of its own. Those of Python's `ProcessPoolExecutor` share one, so that its parent waits forever
if a process is killed in the middle of an answer.
"""

import multiprocessing
import os
import pickle
import signal
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from typing import Any, Generic, Literal, Self, TypeVar, cast

from harness.environment.parent import die_with_parent
from harness.environment.system import pin
from harness.errors import UserError

Job = TypeVar("Job")
Result = TypeVar("Result")

_LEFT_TO_PARENT = (signal.SIGINT, signal.SIGTERM)  # a terminal or a scheduler sends these to all processes


class ProcessPool(Generic[Job, Result]):
    """Calls a function for many jobs. A process starts when it gets its first job, and is killed when the block ends.

    Args:
        function: computes the result of a job. Its errors are raised in the parent.
        cores: the core of each process. Without one, a simulation would stay on whichever core it begins.
        death_message: the message of the `UserError` that is raised if a process dies.
        start_method: with "fork", the processes inherit the function, and only jobs and results are pickled.
    """

    def __init__(
        self,
        function: Callable[[Job], Result],
        *,
        cores: Sequence[int],
        death_message: str,
        start_method: Literal["spawn", "fork"] = "spawn",
    ) -> None:
        self._function = function
        self._cores = cores
        self._death_message = death_message
        self._context: Any = multiprocessing.get_context(start_method)
        self._processes: dict[Connection, BaseProcess] = {}
        self._numbers = count()  # of jobs
        self._waiting: deque[tuple[int, Job]] = deque()
        self._running: dict[Connection, int] = {}
        self._answers: dict[int, bytes] = {}  # of the jobs that have ended, until their results are asked for

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        started = [process for process in self._processes.values() if process.pid is not None]
        for process in started:
            process.kill()
        for process in started:
            process.join()
        for pipe in self._processes:
            pipe.close()

    def run_in_order(self, jobs: Iterable[Job]) -> Iterator[Result]:
        """Queue jobs behind those of earlier calls, and return an iterator over their results, in the jobs' order."""
        return map(self._take_result, self._queue_jobs(jobs))

    def run_unordered(self, jobs: Iterable[Job]) -> Iterator[tuple[Job, Result]]:
        """Yield each job with its result, as soon as it has ended."""
        left = self._queue_jobs(jobs)
        while left:
            self._receive_answer()
            while ended := left.keys() & self._answers.keys():
                number = min(ended)
                yield left.pop(number), self._take_result(number)

    def stop_jobs(self, signal_number: int, timeout_s: float) -> None:
        """Drop the waiting jobs, send a signal to the running ones, and wait until these have ended."""
        self._waiting.clear()
        for pipe in self._running:
            with suppress(ProcessLookupError):
                os.kill(cast(int, self._processes[pipe].pid), signal_number)
        until_s = time.monotonic() + timeout_s
        for pipe in self._running:
            pipe.poll(max(0.0, until_s - time.monotonic()))

    def _queue_jobs(self, jobs: Iterable[Job]) -> dict[int, Job]:
        numbered = {next(self._numbers): job for job in jobs}
        self._waiting.extend(numbered.items())
        self._send_jobs()
        return numbered

    def _send_jobs(self) -> None:
        while self._waiting and len(self._running) < len(self._cores):
            idle = [pipe for pipe in self._processes if pipe not in self._running]
            pipe = idle[0] if idle else self._start_process()
            number, job = self._waiting.popleft()
            with suppress(ConnectionError):  # the process has died, which `_receive_answer` reports
                pipe.send_bytes(pickle.dumps(job))
            self._running[pipe] = number

    def _receive_answer(self) -> None:
        """Wait until any job has ended, and give its process the next one."""
        pipe: Any = wait(list(self._running))[0]
        try:
            answer = pipe.recv_bytes()
        except (EOFError, OSError) as error:
            raise UserError(self._death_message) from error
        self._answers[self._running.pop(pipe)] = answer
        self._send_jobs()

    def _take_result(self, number: int) -> Result:
        while number not in self._answers:
            self._receive_answer()
        result, error, trace = pickle.loads(self._answers.pop(number))
        if error is not None:
            raise error from RuntimeError(f"in a process of the pool:\n{trace}")
        return result

    def _start_process(self) -> Connection:
        ours, theirs = self._context.Pipe()
        core = self._cores[len(self._processes)]
        process = self._context.Process(target=_serve_jobs, args=(self._function, theirs, core))
        if self._context.get_start_method() == "spawn":
            resource_tracker.ensure_running()  # `start` would do this, and unblock the signals by it
        self._processes[ours] = process
        with theirs, _block_signals():  # the process inherits this, so Ctrl-C cannot interrupt its imports
            process.start()
        return ours


@contextmanager
def _block_signals() -> Iterator[None]:
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _LEFT_TO_PARENT)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _serve_jobs(function: Callable[[Any], Any], pipe: Connection, core: int) -> None:
    """Answer the jobs that come through a pipe, in a process of the pool."""
    die_with_parent()
    for number in _LEFT_TO_PARENT:
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _LEFT_TO_PARENT)
    pin({core})
    with suppress(EOFError, ConnectionError):  # the parent has ended
        while True:
            answer = _answer_job(function, pipe.recv_bytes())
            sys.stdout.flush()  # this process is killed in the end
            pipe.send_bytes(answer)


def _answer_job(function: Callable[[Any], Any], job: bytes) -> bytes:
    """Return a pickle of a job's result, its error and the error's traceback."""
    try:
        return pickle.dumps((function(pickle.loads(job)), None, ""))
    except BaseException as error:
        trace = traceback.format_exc()
        try:
            answer = pickle.dumps((None, error, trace))
            pickle.loads(answer)
        except Exception:  # not every error can be pickled and restored
            answer = pickle.dumps((None, RuntimeError(repr(error)), trace))
        return answer
