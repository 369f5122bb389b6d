"""Gives each measurement a deadline. A measurement that misses it is killed, and repeated once.

A measurement may take `FIRST_S` the first time, when it compiles, and after that `MARGIN` times as long as it has ever
taken. On a slow or busy machine the deadlines are longer.
"""

import math
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from hardware.real.workers.fork_server import start_fork_server
from harness.calibration.measuring_process import MeasuringProcess, temporary_folder
from harness.environment.ending import freeze_until_exit
from harness.environment.importing import import_without_collecting
from harness.errors import UserError, WorkerFailed, require

VARIABLE = "TWINCLOCK_CALIBRATION_PATIENCE"  # this environment variable multiplies all deadlines
FIRST_S = 90.0  # the longest measurement takes about 10 s
FIT_S = 600.0  # the longest fit takes about 30 s with two cores; it simulates more workers if there are more
START_S = 300.0  # the deadline for each step of starting the process, such as importing torch
USUAL_START_S = 8.0  # the usual time of that import; if it takes longer, all deadlines grow by the same factor
LEAST_S = 20.0  # the shortest deadline
MARGIN = 5.0
LOOK_S = 0.25  # the interval at which a deadline is checked
MODULE = "harness.calibration.rounds"  # this module imports all measurements


class Overdue(WorkerFailed):
    """A measurement has missed its deadline twice."""


class Deadlines:
    """Runs measurements in a `MeasuringProcess`, which is started for the first measurement.

    Args:
        starts_workers: whether measurements will start workers. Their fork server then imports torch at the same time
            as the process does.

    Attributes:
        say: prints a line for the user.

    Raises:
        UserError: if the environment variable is not a positive number.
    """

    def __init__(self, say: Callable[[str], None] | None = None, starts_workers: bool = False) -> None:
        self._starts_workers = starts_workers
        self.say = say or partial(print, file=sys.stderr)
        self._patience = _read_patience()
        self._slowness = 1.0  # by what factor this machine has imported torch more slowly than usual
        self._process: MeasuringProcess | None = None
        self._longest_s: dict[str, float] = {}  # the longest time of each measurement in the current process
        self._missed: set[str] = set()  # the names of the measurements that have missed a deadline once

    def call(self, name: str, measure: Callable[[], Any], first_s: float | None = None) -> Any:
        """Run a measurement, and return its result. The items of a generator are returned as a list.

        Args:
            name: a description for messages, such as "measuring mutexes".
            measure: the measurement, which must be picklable.
            first_s: the deadline of the first call; None for `FIRST_S`.

        Raises:
            Overdue: if the measurement misses its deadline, or its process dies, for the second time.
            TwinclockError: if the measurement raises one.
        """
        try:
            if self._process is None:
                self._start()
            return self._call_with_deadline(name, measure, first_s or FIRST_S)
        except _NoAnswer as reason:
            self.close()
            if name in self._missed:
                setting = f"{VARIABLE}={4 * self._patience:g}"
                fix = f"calibrate again when nothing else runs, or allow more time with {setting}"
                raise Overdue(f"{name} {reason}, for the second time: {fix}") from None
            self._missed.add(name)
            self.say(f"note: {name} {reason}, and is repeated")
        except BaseException as error:
            if not isinstance(error, UserError):  # a thread of the failed measurement may still be spinning
                self.close()
            raise
        return self.call(name, measure, first_s)  # the second attempt, in a new process

    def close(self) -> None:
        """End the process. A later measurement starts a new one."""
        if self._process is not None:
            self._process.kill()
        self._process = None
        self._longest_s = {}

    def _start(self) -> None:
        self._process = MeasuringProcess()
        self._slowness = 1.0
        folder, _ = self._call_in_process(temporary_folder, START_S)
        self._process.folders.append(folder)
        if self._starts_workers:
            self._call_in_process(partial(_start_server, MODULE), START_S)
        _, import_s = self._call_in_process(partial(_import, MODULE), START_S)
        self._slowness = max(1.0, import_s / USUAL_START_S)

    def _call_with_deadline(self, name: str, measure: Callable[[], Any], first_s: float) -> Any:
        longest_s = self._longest_s.get(name)
        limit_s = first_s if longest_s is None else max(LEAST_S, MARGIN * longest_s)
        result, took_s = self._call_in_process(measure, limit_s)
        self._longest_s[name] = max(took_s / self._slowness, longest_s or 0.0)
        return result

    def _call_in_process(self, function: Callable[[], Any], limit_s: float) -> tuple[Any, float]:
        """Return a function's result and the seconds that it took, not counting time suspended by Ctrl-Z."""
        assert self._process is not None
        connection = self._process.connection
        begin_s = time.monotonic()
        counted_s = 0.0
        try:
            connection.send(function)
            while not connection.poll(LOOK_S):
                counted_s += LOOK_S / _read_load_per_cpu()  # time counts for less on an overloaded machine
                if counted_s > limit_s * self._slowness * self._patience:
                    raise _NoAnswer(f"had not ended after {time.monotonic() - begin_s:.0f} s")
            result, error = connection.recv()
        except EOFError, ConnectionError:
            raise _NoAnswer("lost its process, which has crashed or was killed") from None
        if error is not None:
            raise error
        return result, counted_s


class _NoAnswer(Exception):
    """The process has not answered. The message gives the reason, and reads on from a measurement's name."""


def _start_server(module: str) -> None:
    start_fork_server([module])


def _import(module: str) -> None:
    import_without_collecting(module)
    freeze_until_exit()  # otherwise every full collection of a fit would scan torch's objects


def _read_load_per_cpu() -> float:
    """Return the system's load per CPU, and at least 1."""
    return max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))


def _read_patience() -> float:
    text = os.environ.get(VARIABLE, "1")
    try:
        factor = float(text)
    except ValueError:
        factor = math.nan
    require(factor > 0, VARIABLE, "must be a factor above 0, such as 4", text)
    return factor
