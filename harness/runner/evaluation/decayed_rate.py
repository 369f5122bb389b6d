"""Finds out whether a schedule leaves so little of the learning rate that a run's curve cannot be extrapolated."""

from collections.abc import Sequence
from statistics import fmean

from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.optimizers.torch_schedulers import Scheduler, TorchSchedule
from harness.errors import UserError
from harness.records.metrics import Row
from harness.runner.setup import Setup
from harness.state.parts import copy_part

POINTS = 100  # the schedule is read this often within the run, and as often after it
DECAYED = 0.5  # a rate has decayed if further epochs would get less than this fraction of the run's mean rate
MOST_STEPS = 200_000  # after the run's end, a scheduler is stepped at most this often, which takes seconds


def describe_decayed_rate(setup: Setup, rows: Sequence[Row], longer_epochs: float) -> str:
    """Return a sentence, with its fix, if training on to `longer_epochs` would have a decayed rate; else "".

    The result is "" for a schedule that follows the budget, since a larger budget stretches that schedule.
    """
    schedule = setup.algorithm.known_settings.schedule
    if schedule is None or schedule.follows_budget:
        return ""
    trained_epochs = rows[-1]["progress/epoch"]
    points = [trained_epochs * number / POINTS for number in range(POINTS)]
    points += [trained_epochs + (longer_epochs - trained_epochs) * number / POINTS for number in range(POINTS)]
    try:
        factors = _list_factors(setup, schedule, rows, points)
    except UserError:
        return f"algorithm.schedule cannot go on to {longer_epochs:.3g} epochs: lengthen it, and raise the budget too"
    past = factors[:POINTS]
    future = fmean(factors[POINTS:])
    if max(past) <= 0 or future >= DECAYED * fmean(past):
        return ""
    share = future / max(past)
    percent = f"{share:.0%}" if share >= 0.01 else "less than 1%"
    decayed = f"the schedule would leave further epochs {percent} of the highest learning rate"
    return f"{decayed}, so they would gain little: let algorithm.schedule decay more slowly"


def _list_factors(setup: Setup, schedule: Schedule, rows: Sequence[Row], points: Sequence[float]) -> list[float]:
    """Return the factor of the learning rate, without warmup, after each of some rising numbers of epochs."""
    if not isinstance(schedule, TorchSchedule):
        schedule = copy_part(schedule)  # a user's `shape` may keep state
        return [schedule.shape(epochs, points[-1]) for epochs in points]
    counts = [int(epochs * setup.problem.num_samples) for epochs in points]
    scheduler = Scheduler(schedule, setup.algorithm, setup.problem, setup.update_samples, counts[-1] + 1)
    most_samples = counts[POINTS] + MOST_STEPS * scheduler.interval  # `counts[POINTS]` is the end of the run
    factors = []
    for samples in counts:
        if schedule.metric:
            so_far = [row for row in rows if schedule.metric in row and row["progress/sample"] <= samples]
            rate = scheduler.follow_evaluations([(int(row["progress/sample"]), row[schedule.metric]) for row in so_far])
        else:
            rate = scheduler.rate(min(samples, most_samples))
        factors.append(max(group.factor for group in rate.groups))
    return factors
