"""A worker that stands by beside a run, and times a slice of steps whenever the runner asks for one.

The worker has a model of its own, and sleeps between its slices. It is a process, or for a native kernel a thread, so
it draws none of the run's random numbers. Requests and answers go through named pipes, since a program holds no files.
"""

import os
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection
from typing import ClassVar

from typing_extensions import override

from algorithms.base import Baseline
from algorithms.sgd import SGD
from hardware.base import Hardware
from harness.calibration.step_timer import KernelTimer, Lap, StepTimer, average_laps, drop_warm_up
from harness.core.program.program import Program
from harness.core.worker import Worker
from harness.environment.system import pin
from harness.errors import WorkerFailed
from harness.problems.base import Problem

SLICE_S = 0.03  # a slice takes steps for at least this long
LOOK_S = 0.1  # seconds between two checks whether the wait for a slice is cancelled
GRACE_S = 5.0  # the longest wait for the end of the worker, which may still be compiling

TimeSlice = Callable[[int | None], float]


@dataclass(frozen=True, kw_only=True)
class StandbyTimer(SGD):
    """Reads a CPU from the pipe `requests`, takes a slice of steps on it, and writes a step's seconds to `answers`."""

    decentralised: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    timer: StepTimer | KernelTimer
    requests: str
    answers: str

    @override
    def releases_gil(self, problem: Problem) -> bool:
        return isinstance(self.timer, KernelTimer)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        loop = self.timer.start_loop(worker, problem)
        with _open_pipe(self.requests) as requests, _open_pipe(self.answers) as answers:
            for cpu in iter(requests.recv, "end"):
                if cpu is not None:
                    pin([cpu])
                answers.send(_time_slice(loop))


@contextmanager
def start_standby(program: Program, machine: Hardware, is_cancelled: threading.Event) -> Iterator[TimeSlice]:
    """Start a worker for a program whose algorithm is a `StepTimer` or a `KernelTimer`, and end it after the block.

    Yields:
        a function that takes a CPU, or None for any, and returns the seconds of a step in a slice on it. It raises
        `WorkerFailed` if the worker has failed, or if `is_cancelled` is set while it waits.
    """
    timer = program.algorithm
    assert isinstance(timer, StepTimer | KernelTimer)
    is_over = threading.Event()
    failures: list[BaseException | None] = []
    folder = tempfile.TemporaryDirectory(prefix="twinclock-")
    paths = {name: os.path.join(folder.name, name) for name in ("requests", "answers")}
    settings = timer.learning_rate, timer.batch_size, timer.accumulate, timer.optimizer, timer.schedule
    standby = StandbyTimer(*settings, timer=timer, requests=paths["requests"], answers=paths["answers"])

    def stop_if_over(samples: int) -> None:
        if is_over.is_set():
            raise KeyboardInterrupt  # the hardware then ends a worker that is in the middle of a step

    def execute() -> None:
        try:
            failures.append(machine.execute(replace(program, algorithm=standby), stop_if_over).failure)
        except BaseException as error:
            failures.append(error)

    def time_slice(cpu: int | None) -> float:
        requests.send(cpu)
        while not answers.poll(LOOK_S):
            if failures or is_cancelled.is_set():
                raise WorkerFailed(str(failures[0]) if failures else "the run could not wait for it")
        folder.cleanup()  # both sides have opened the pipes, and a kill should leave no file behind
        return answers.recv()

    with folder, ExitStack() as pipes:
        for path in paths.values():
            os.mkfifo(path)
        requests = pipes.enter_context(_open_pipe(standby.requests))
        answers = pipes.enter_context(_open_pipe(standby.answers))
        thread = threading.Thread(target=execute, name="standby", daemon=True)
        thread.start()
        try:
            time_slice(None)  # the first steps also allocate memory
            yield time_slice
        finally:
            is_over.set()
            requests.send("end")
            thread.join(GRACE_S)


def _open_pipe(path: str) -> Connection:
    return Connection(os.open(path, os.O_RDWR))  # any other mode would wait for the other side


def _time_slice(loop: Iterator[Lap]) -> float:
    """Take at least two laps, of which the first ones warm the caches, and return the seconds of a step."""
    laps: list[Lap] = []
    seconds = 0.0
    while seconds < SLICE_S or len(laps) < 2:
        laps.append(next(loop))
        seconds += laps[-1].seconds
    return average_laps(drop_warm_up(laps)).seconds
