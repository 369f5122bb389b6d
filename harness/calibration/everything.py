"""Measures what decides the time of a run on this machine, and stores it: all of it thoroughly, or parts quickly."""

import time
from collections.abc import Callable, Set
from contextlib import closing
from functools import partial
from itertools import count
from statistics import fmean

from hardware.real.cores.idle_cores import put_idle_cores_first
from hardware.real.transport.choice import find_default_transport
from harness.calibration import files, memory, other_programs, parts, twins
from harness.calibration.constant import MeasuredConstant, warning
from harness.calibration.deadlines import Deadlines
from harness.calibration.files import Stored
from harness.calibration.rounds import MeasuredRounds
from harness.calibration.storing import SEATS, lock_calibration, seats, store_calibration
from harness.environment.system import is_linux
from harness.records import stored_calibration
from harness.terminal.progress import Progress

__all__ = ["SEATS", "Calibration", "calibrate", "calibrate_once", "calibrate_parts", "seats"]

LEAST_ROUNDS = 3
MEASURING_S = 115.0  # no further round begins after this time
FITTING_S = 30.0  # the approximate time of the fits
QUICK_ROUNDS = 2


class Calibration:
    """A calibration in progress: construct it, call `rounds.measure` a few times, and then call `write`.

    Args:
        deadlines: runs the measurements; None for a default that prints its notes to standard error.
        chosen: the parts to measure.
        earlier: a calibration to which these parts are added quickly; None to measure all parts thoroughly.

    Attributes:
        rounds: measures, a round at a time, all but the machine's sizes. The constructor takes some seconds for those.
    """

    def __init__(
        self, deadlines: Deadlines | None = None, chosen: Set[str] = frozenset(parts.ALL), earlier: Stored | None = None
    ) -> None:
        memory.check_system()
        machine = twins.real(None)
        topology = put_idle_cores_first(machine.topology)
        self._deadlines = deadlines or Deadlines(starts_workers=True)
        if not is_linux():
            self._deadlines.say("note: only Linux can bind threads to cores, so this calibration is rougher than there")
        is_quick = earlier is not None
        self._chosen = chosen - {parts.SHARED} if find_default_transport() == "gloo" else chosen
        self._earlier = earlier or Stored([], frozenset())
        self._sizes = [*memory.read_sizes(topology), *seats(machine)]
        if parts.SIBLINGS in self._chosen:
            self._sizes += self._deadlines.call("measuring hyperthreads", partial(memory.measure_siblings, topology))
        if parts.CACHES in self._chosen:
            measure = partial(memory.measure_main_memory, topology, is_quick)
            self._sizes += self._deadlines.call("measuring main memory", measure)
        transport = find_default_transport() if parts.SHARED in self._chosen | self._earlier.parts else "gloo"
        self.rounds = MeasuredRounds(
            topology, machine.workers_offered, self._deadlines, self._chosen, is_quick, transport
        )
        self._machine = machine
        self._lost_fracs: list[float] = []  # the fraction of a core that other programs took, at each check

    def watch_other_programs(self) -> None:
        """Note how much of the cores other programs take now. Call it between measurements."""
        self._lost_fracs.append(other_programs.measure_lost_frac(self._machine))

    def write(self) -> list[MeasuredConstant]:
        """Fit the machine's constants, write them to the file that `hardware=sim_here` reads, and return them."""
        earlier = self._earlier
        with closing(self._deadlines):
            constants = self.rounds.constants([*earlier.constants, *self._sizes])
        was_disturbed = earlier.was_disturbed or fmean(self._lost_fracs or [0.0]) >= other_programs.DISTURBED
        store_calibration(Stored(constants, earlier.parts | self._chosen, was_disturbed))
        if was_disturbed:
            self._deadlines.say("warning: other programs disturbed the calibration: repeat it on idle cores")
        return constants


def calibrate(
    progress: Progress,
    show: Callable[[MeasuredConstant], None] = lambda constant: None,
    chosen: Set[str] = frozenset(parts.ALL),
) -> list[MeasuredConstant]:
    """Measure everything, and write it to the file that `hardware=sim_here` reads.

    Args:
        show: a callback that gets each constant.
        chosen: the parts to measure.

    Raises:
        UserError: if that file cannot be written or this system cannot be measured, before anything is measured.
        Overdue: if a measurement of the first round, or a fit, does not end.
    """
    memory.check_system()
    files.check_stored_path(stored_calibration.path())
    begin_s = time.monotonic()
    progress_bar = progress.phase("calibrating this machine", 100, of="%", rate="")
    with closing(Deadlines(progress.say, starts_workers=True)) as deadlines, progress_bar as update:
        update(0)
        calibration = Calibration(deadlines, chosen)
        rounds = calibration.rounds
        while not rounds.is_over and (len(rounds.times) < LEAST_ROUNDS or time.monotonic() < begin_s + MEASURING_S):
            update(min(99, int(100 * (time.monotonic() - begin_s) / (MEASURING_S + FITTING_S))))
            rounds.measure(calibration.watch_other_programs)
        constants = calibration.write()
        update(100)
    for constant in constants:
        show(constant)
    if notice := warning(constants):
        progress.say(notice)
    return constants


def calibrate_parts(lacking: Set[str], earlier: Stored, progress: Progress) -> None:
    """Measure some parts in two rounds, and store them together with an earlier calibration.

    Raises:
        Overdue: if a measurement of the first round, or a fit, does not end.
    """
    progress_bar = progress.phase("calibrating this machine", 100, of="%", rate="")
    with closing(Deadlines(progress.say, starts_workers=True)) as deadlines, progress_bar as update:
        update(0)
        calibration = Calibration(deadlines, parts.add_companions(lacking), earlier)
        percents = count(25, 8)  # the start takes about a quarter of the time, and so do the fits

        def watch_and_show() -> None:
            calibration.watch_other_programs()
            update(min(75, next(percents)))

        for _ in range(QUICK_ROUNDS):
            calibration.rounds.measure(watch_and_show)
        calibration.write()
        update(100)


def calibrate_once(progress: Progress) -> None:
    """Calibrate this machine thoroughly if there is no calibration; wait if another process is doing it."""
    if stored_calibration.path().is_file():
        return
    memory.check_system()
    files.check_stored_path(stored_calibration.path())
    with lock_calibration(progress):
        if not stored_calibration.path().is_file():
            progress.say("note: the simulator calibrates this machine first, once, in about three minutes")
            calibrate(progress)
