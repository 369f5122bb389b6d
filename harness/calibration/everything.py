"""Measures everything that decides the time of a run on this machine, in about three minutes, and stores it."""

import datetime
import fcntl
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial

from hardware.real.machine import RealMachine
from harness.calibration import files, memory, twins
from harness.calibration.constant import Constant, warning
from harness.calibration.deadlines import Deadlines
from harness.calibration.rounds import Rounds
from harness.records import stored_calibration
from harness.terminal.progress import Progress

SEATS = ("sockets", "cores_per_socket", "cores")
LEAST_ROUNDS = 3
MEASURING_S = 115.0  # no further round begins after this time
FITTING_S = 30.0  # the approximate time of the fits


class Calibration:
    """A calibration in progress. The constructor measures the machine's sizes, which takes some seconds.

    Args:
        deadlines: runs the measurements; None for a default that prints its notes to standard error.

    Attributes:
        rounds: measures all other constants, one round at a time.
    """

    def __init__(self, deadlines: Deadlines | None = None) -> None:
        memory.check_system()
        machine, self._deadlines = twins.real(None), deadlines or Deadlines()
        layout = self._deadlines.call("measuring main memory", partial(memory.layout, machine.topology))
        self._sizes = [*layout, *seats(machine)]
        self.rounds = Rounds(machine.topology, machine.workers_offered, self._deadlines)

    def write(self) -> list[Constant]:
        """Fit the machine's constants, write them to the file that `hardware=sim_here` reads, and return them."""
        with closing(self._deadlines):
            found = self.rounds.constants(self._sizes)
        files.write_all(
            stored_calibration.path(), f"{stored_calibration.processor()}, measured {datetime.date.today()}", found
        )
        return found


def calibrate(progress: Progress, show: Callable[[Constant], None] = lambda constant: None) -> list[Constant]:
    """Measure everything, and write it to the file that `hardware=sim_here` reads.

    Args:
        progress: shows the progress.
        show: a callback that gets each constant.

    Raises:
        UserError: if that file cannot be written or this system cannot be measured, before anything is measured.
        Overdue: if a measurement of the first round, or a fit, does not end.
    """
    memory.check_system()
    files.check_folder(stored_calibration.path().parent, stored_calibration.VARIABLE)
    begin_s = time.monotonic()
    with (
        closing(Deadlines(progress.say)) as deadlines,
        progress.phase("calibrating this machine", 100, of="%", rate="") as update,
    ):
        update(0)
        calibration = Calibration(deadlines)
        rounds = calibration.rounds
        while not rounds.is_over and (len(rounds.times) < LEAST_ROUNDS or time.monotonic() < begin_s + MEASURING_S):
            update(min(99, int(100 * (time.monotonic() - begin_s) / (MEASURING_S + FITTING_S))))
            rounds.measure()
        found = calibration.write()
        update(100)
    for constant in found:
        show(constant)
    if notice := warning(found):
        progress.say(notice)
    return found


def calibrate_once(progress: Progress) -> None:
    """Calibrate this machine if that has not been done; wait if another process is doing it."""
    if stored_calibration.path().is_file():
        return
    memory.check_system()
    files.check_folder(stored_calibration.path().parent, stored_calibration.VARIABLE)
    with _alone(progress):
        if not stored_calibration.path().is_file():
            progress.say("note: the simulator calibrates this machine first, once, in about three minutes")
            calibrate(progress)


@contextmanager
def _alone(progress: Progress) -> Iterator[None]:
    """Hold a lock between processes, since two calibrations at once would disturb each other."""
    with stored_calibration.path().with_suffix(".lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            progress.say(f"note: waiting for another process, which calibrates this machine and holds {lock.name}")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def seats(machine: RealMachine) -> Iterator[Constant]:
    """Yield the numbers of sockets, cores per socket and cores that workers use. Unequal sockets count as one."""
    workers, sockets = machine.workers_offered, machine.topology.num_sockets
    sockets = 1 if workers % sockets else sockets
    how = f"for the {workers} workers of hardware=cpu"
    yield from (
        Constant(name, count, how) for name, count in zip(SEATS, (sockets, workers // sockets, workers), strict=True)
    )
