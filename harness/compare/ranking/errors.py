"""Computes the signed errors of a simulated cell against its real twin, and their causes."""

import math
from dataclasses import dataclass, replace

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.quantities import QUANTITIES, SHARES, Measure, by_seed, period, shares
from harness.compare.grouping.statistics import MANY, Interval, geometric_mean, missing_runs, ratio, spread
from harness.compare.grouping.twins import Twins
from harness.compare.ranking.baselines import against
from harness.records.accuracy import AGREES

TOLERANCE = 0.05  # the largest relative error with which a simulation does not count as "off"
COUNTED = ("bytes", "memory")  # quantities that are counted and not timed, so that disturbed runs have them right too
SPEEDUP_NAMES = {"time_to_target_speedup": "speedup", "throughput_speedup": "throughput speedup"}  # as in sentences
WHOLLY_MEASURED = "measured/is_whole_run"  # marks a simulation of one worker, which only repeats a measured step time
BADLY_MEASURED = "measured/warning"  # marks a simulation whose measurement is missing, disturbed or in doubt
SAME_LENGTH = 0.01  # a relative tolerance for numbers of samples, since asynchronous runs may differ by a few batches


@dataclass(frozen=True)
class Error:
    """The difference between a simulated and a measured quantity.

    Args:
        ratio: simulated / real, with its interval.
        spread: the relative spread of the real runs, beyond what their seeds explain; None for one run.
        is_exact: whether the quantity is counted, not timed, so that one run is enough.
    """

    ratio: Interval
    spread: float | None
    is_exact: bool = False

    @property
    def signed(self) -> float:
        """The signed error: 0.1 if the simulator predicts 10% more than was measured."""
        return self.ratio.value - 1

    @property
    def is_within_noise(self) -> bool:
        """Whether the error is no larger than the spread of the real runs. It takes three runs to estimate that."""
        if self.is_exact or self.ratio.size < 3 or not self.spread:
            return False
        return abs(self.signed) <= self.spread

    @property
    def missing_runs(self) -> int:
        """The number of further runs needed to decide whether the error is within the tolerance."""
        if self.is_exact or self.is_within_noise:
            return 0
        return missing_runs(self.ratio, 1 - TOLERANCE, 1 + TOLERANCE)

    @property
    def verdict(self) -> str:
        """Return "agrees within the noise", "within 5%", "off", or "too few runs" with how many are missing, if known.

        >>> [Error(Interval(1.02, 1.0, 1.04, size=5), spread).verdict for spread in (0.03, 0.01)]
        ['agrees within the noise', 'within 5%']
        >>> Error(Interval(1.01, 0.0, math.inf, size=1), spread=None).verdict
        'too few runs'
        """
        if self.is_within_noise:
            return AGREES
        missing = self.missing_runs
        if not missing:
            return f"within {TOLERANCE:.0%}" if abs(self.signed) <= TOLERANCE else "off"
        if self.ratio.size < 3:
            return "too few runs"
        if missing < MANY:
            return f"too few runs: {missing} more"
        return f"too few runs: {MANY} or more"


def errors(twins: Twins) -> dict[str, Error]:
    """Return the errors of all quantities that both twins have, by the names in `QUANTITIES`."""
    if twins.real is None or twins.simulated is None:
        return {}
    errors_by_name = {}
    for name in QUANTITIES:
        quantity_error = _measure_error(twins.real, twins.simulated, name)
        if quantity_error is not None:
            errors_by_name[name] = quantity_error
    return errors_by_name


def error(real: Cell, simulated: Cell, measure: Measure) -> Error | None:
    """Return the error of one quantity, over the seeds in which both cells have it; None if there is no such seed."""
    measured = by_seed(real, measure)
    modelled = by_seed(simulated, measure)
    seeds = sorted(measured.keys() & modelled.keys())
    if not seeds:
        return None
    real_values: list[float] = []
    relative_values = []  # the real values, each divided by the simulated mean of its seed
    for seed in seeds:
        simulated_mean = geometric_mean([modelled[seed]]).value
        real_values += measured[seed]
        relative_values += [real_value / simulated_mean for real_value in measured[seed]]
    # A seed may change the real and the simulated value alike. That is no noise, and the division has removed it.
    noise = spread(real_values)
    if noise:
        noise = min(noise, spread(relative_values) or 0.0)
    return Error(ratio([modelled[seed] for seed in seeds], [measured[seed] for seed in seeds]), noise)


def undisturbed(cell: Cell, baselines_too: bool = False) -> Cell:
    """Return the undisturbed runs of a cell, by which the simulator can be judged. There may be none."""
    runs = []
    for run in cell.runs:
        is_disturbed = run.is_disturbed or (baselines_too and run.has_disturbed_baseline)
        if not is_disturbed:
            runs.append(run)
    return Cell(runs)


def predicted(cell: Cell) -> Cell:
    """Return the runs of a simulated cell whose times are predictions from sound measurements. There may be none."""
    return Cell([run for run in cell.runs if not run.summary.keys() & {WHOLLY_MEASURED, BADLY_MEASURED}])


def _measure_error(real: Cell, simulated: Cell, name: str) -> Error | None:
    """Return the error in one of `QUANTITIES`, from the runs that can be compared in it; None if there are none."""
    if name in SPEEDUP_NAMES:
        real = _restore_own_baselines(real)
        simulated = _restore_own_baselines(simulated)
    if name == "bytes" and period(real) == "epoch":  # the period of a user's script is a step instead
        real = _take_equally_long(simulated, real)
    if name not in COUNTED:
        real = undisturbed(real, baselines_too=name in SPEEDUP_NAMES)
        simulated = predicted(simulated)
    for measure in QUANTITIES[name]:  # a quantity may have several measures; use the first that both cells have
        quantity_error = error(real, simulated, measure)
        if quantity_error is None:
            continue
        interval = quantity_error.ratio
        if name in COUNTED and (interval.size == 1 or interval.low == interval.high):
            return replace(quantity_error, is_exact=True)
        return quantity_error
    return None


def _take_equally_long(simulated: Cell, real: Cell) -> Cell:
    """Return the real runs that processed as many samples as the simulated ones of their seed.

    Runs that end at a time or at the target differ in length. Their bytes per sample would differ too, since each may
    end at another point between two exchanges.
    """
    simulated_samples = {run.seed: run.summary.get("progress/sample", 0) for run in simulated.runs}
    runs = []
    for run in real.runs:
        samples = run.summary.get("progress/sample", 0)
        if math.isclose(samples, simulated_samples.get(run.seed, 0), rel_tol=SAME_LENGTH):
            runs.append(run)
    return Cell(runs)


def _restore_own_baselines(cell: Cell) -> Cell:
    """Return the cell with each run's original baseline, since the two clocks' best baselines need not be twins."""
    # A run is left out if it has a baseline only because the table has given it one.
    return Cell([against(run, run.own_baseline) for run in cell.runs if run.own_baseline or not run.baseline])


def causes(twins: Twins) -> dict[str, float]:
    """Return the error of the time per epoch, split by activity (`SHARES`); empty if it is unknown.

    Each part is the difference between the simulated and the real time of this activity, over the real time per epoch.
    The parts sum to the error.
    """
    if twins.real is None or twins.simulated is None:
        return {}
    total_error = errors(twins).get(f"time_per_{period(twins.real)}")
    real = shares(undisturbed(twins.real))  # each activity's fraction of the real time
    simulated = shares(twins.simulated)  # and of the simulated time, which is `total_error.ratio` times as long
    if total_error is None or not real or not simulated:
        return {}
    parts = {}
    for activity in SHARES:
        if activity in real or activity in simulated:
            parts[activity] = simulated.get(activity, 0.0) * total_error.ratio.value - real.get(activity, 0.0)
    assert math.isclose(sum(parts.values()), total_error.signed, abs_tol=1e-9), (parts, total_error)
    return parts
