"""Measures what decides the time of a run on this machine, and stores it: all of it thoroughly, or parts quickly."""

import time
from collections.abc import Callable, Set
from contextlib import closing
from functools import partial
from itertools import count
from statistics import fmean

from hardware.real.transport.choice import find_default_transport
from harness.calibration import drift, files, memory, parts, twins
from harness.calibration.constant import Constant, warning
from harness.calibration.deadlines import Deadlines
from harness.calibration.files import Stored
from harness.calibration.rounds import Rounds
from harness.calibration.storing import SEATS, lock_calibration, seats, store_calibration
from harness.environment.system import is_linux
from harness.records import stored_calibration
from harness.terminal.progress import Progress

__all__ = ["SEATS", "Calibration", "calibrate", "calibrate_once", "calibrate_parts", "seats"]

LEAST_ROUNDS = 3
MEASURING_S = 115.0  # no further round begins after this time
FITTING_S = 30.0  # the approximate time of the fits
QUICK_ROUNDS = range(2, 7)  # the numbers of rounds that a quick calibration may have
QUICK_S = 15.0  # a further round begins only if it will end by this time, which includes the start


class Calibration:
    """A calibration in progress. The constructor measures the machine's sizes, which takes some seconds.

    Args:
        deadlines: runs the measurements; None for a default that prints its notes to standard error.
        chosen: the parts to measure.
        earlier: a calibration to which these parts are added quickly; None to measure all parts thoroughly.

    Attributes:
        rounds: measures all other constants, one round at a time.
        probes: the samples of the machine's speed between the measurements.
    """

    def __init__(
        self, deadlines: Deadlines | None = None, chosen: Set[str] = frozenset(parts.ALL), earlier: Stored | None = None
    ) -> None:
        memory.check_system()
        machine = twins.real(None)
        topology = machine.topology
        self._deadlines = deadlines or Deadlines(starts_workers=True)
        if not is_linux():
            self._deadlines.say("note: only Linux can bind threads to cores, so this calibration is rougher than there")
        is_quick = earlier is not None
        if find_default_transport() == "gloo":
            chosen = chosen - {parts.SHARED}
        self._chosen = chosen
        self._earlier = earlier or Stored([], frozenset())
        self._sizes = [*memory.read_sizes(topology), *seats(machine)]
        if parts.SIBLINGS in chosen:
            self._sizes += self._deadlines.call("measuring hyperthreads", partial(memory.measure_siblings, topology))
        if parts.CACHES in chosen:
            measure = partial(memory.measure_main_memory, topology, is_quick)
            self._sizes += self._deadlines.call("measuring main memory", measure)
        transport = find_default_transport() if parts.SHARED in chosen | self._earlier.parts else "gloo"
        self.rounds = Rounds(topology, machine.workers_offered, self._deadlines, chosen, is_quick, transport)
        self.probes = drift.Probes(topology, [drift.STEP, drift.KERNEL] if parts.KERNELS in chosen else [drift.STEP])

    def write(self) -> list[Constant]:
        """Fit the machine's constants, write them to the file that `hardware=sim_here` reads, and return them."""
        earlier = self._earlier
        times = self.probes.times
        if self.rounds.probes_s:  # samples from a second before or after the loops say little about their speed
            times[drift.STEP] = fmean(self.rounds.probes_s)
        factors = drift.find_factors(earlier.probes or {}, times)
        known = drift.rescale_constants(earlier.constants, factors) if factors else earlier.constants
        with closing(self._deadlines):
            found = self.rounds.constants([*known, *self._sizes])
        # The fits need all constants at the present speed. The usual speed is nearer to the mean of then and now.
        halfway = {name: factor**-0.5 for name, factor in factors.items()}
        found = drift.rescale_constants(found, halfway)
        times = {name: seconds * halfway.get(name, 1.0) for name, seconds in times.items()}
        if parts.CACHES in self._chosen:
            times[drift.LINE] = next(each.value for each in found if each.name == "same_socket_s")
        was_disturbed = earlier.was_disturbed or self.probes.are_disturbed
        store_calibration(
            Stored(found, earlier.parts | self._chosen, {**(earlier.probes or {}), **times}, was_disturbed)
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
        closing(Deadlines(progress.say, starts_workers=True)) as deadlines,
        progress.phase("calibrating this machine", 100, of="%", rate="") as update,
    ):
        update(0)
        calibration = Calibration(deadlines)
        rounds = calibration.rounds
        while not rounds.is_over and (len(rounds.times) < LEAST_ROUNDS or time.monotonic() < begin_s + MEASURING_S):
            update(min(99, int(100 * (time.monotonic() - begin_s) / (MEASURING_S + FITTING_S))))
            rounds.measure(calibration.probes.sample)
        found = calibration.write()
        update(100)
    for constant in found:
        show(constant)
    if notice := warning(found):
        progress.say(notice)
    return found


def calibrate_parts(lacking: Set[str], earlier: Stored, progress: Progress) -> None:
    """Measure some parts in a few rounds, and store them together with an earlier calibration.

    Raises:
        Overdue: if a measurement of the first round, or a fit, does not end.
    """
    until_s = time.monotonic() + QUICK_S
    with (
        closing(Deadlines(progress.say, starts_workers=True)) as deadlines,
        progress.phase("calibrating this machine", 100, of="%", rate="") as update,
    ):
        update(0)
        calibration = Calibration(deadlines, parts.add_companions(lacking), earlier)
        percents = count(25, 8)  # the start takes about a quarter of the time, and so do the fits

        def sample_and_show() -> None:
            calibration.probes.sample()
            update(min(75, next(percents)))

        for done in range(1, QUICK_ROUNDS.stop):
            begin_s = time.monotonic()
            calibration.rounds.measure(sample_and_show)
            if done in QUICK_ROUNDS and 2 * time.monotonic() - begin_s > until_s:
                break
        calibration.write()
        update(100)
    if calibration.probes.are_disturbed:
        progress.say("warning: other programs disturbed the calibration, so it is repeated once the machine is idle")


def calibrate_once(progress: Progress) -> None:
    """Calibrate this machine thoroughly if there is no calibration; wait if another process is doing it."""
    if stored_calibration.path().is_file():
        return
    memory.check_system()
    files.check_folder(stored_calibration.path().parent, stored_calibration.VARIABLE)
    with lock_calibration(progress):
        if not stored_calibration.path().is_file():
            progress.say("note: the simulator calibrates this machine first, once, in about three minutes")
            calibrate(progress)
