"""Locks and writes the stored calibration. Unlike everything.py it imports no measurement, so a check starts soon."""

import datetime
import fcntl
from collections.abc import Iterator
from contextlib import contextmanager

from hardware.real.machine import RealMachine
from harness.calibration import files
from harness.calibration.constant import MeasuredConstant
from harness.calibration.files import Stored
from harness.records import stored_calibration
from harness.terminal.progress import Progress

SEATS = ("sockets", "cores_per_socket", "cores")  # the constants that say where workers can run


def store_calibration(stored: Stored) -> None:
    """Write a calibration to the file that `hardware=sim_here` reads."""
    machine = f"{stored_calibration.processor()}, measured {datetime.date.today()}"
    files.write_stored(stored_calibration.path(), machine, stored)


@contextmanager
def lock_calibration(progress: Progress) -> Iterator[None]:
    """Hold a lock between processes, since two calibrations at once would disturb each other."""
    with stored_calibration.path().with_suffix(".lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            progress.say(f"note: waiting for another process, which calibrates this machine and holds {lock.name}")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def seats(machine: RealMachine) -> Iterator[MeasuredConstant]:
    """Yield the numbers of sockets, cores per socket and cores that workers use."""
    layout = machine.topology.find_layout(machine.workers_offered)
    for name, count in zip(SEATS, layout, strict=True):
        yield MeasuredConstant(name, count, f"for the {layout.cores} workers of hardware=cpu")
