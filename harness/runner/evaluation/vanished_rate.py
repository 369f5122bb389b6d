"""Finds out whether a torch scheduler ends learning early, as when it expects a call per epoch, and gets one a step."""

from algorithms.parts.optimizers.torch_schedulers import Scheduler, TorchSchedule
from harness.runner.setup import Setup

TRIED_STEPS = 5_000  # no more steps of a scheduler are tried outside of the run
VANISHED = 0.01  # a rate has vanished if it stays at this fraction of its peak, or below, for most of the steps


def describe_vanished_rate(setup: Setup, samples: int) -> str:
    """Return a sentence, with its fix, if the learning rate vanishes in the first half of these samples; else ""."""
    schedule = setup.algorithm.known_settings.schedule
    if not isinstance(schedule, TorchSchedule) or schedule.metric:
        return ""
    scheduler = Scheduler(schedule, setup.algorithm, setup.problem, setup.update_samples, setup.budget_samples)
    factors = []  # the largest factor on any parameter group's rate, at each step of the scheduler
    for before in range(0, min(samples, TRIED_STEPS * scheduler.interval), scheduler.interval):
        factors.append(max(group.factor for group in scheduler.rate(before).groups))
    peak = max(factors, default=0.0)
    steps = len(factors)  # the loop lowers this to the number of steps before the rate vanishes for good
    while steps and peak > 0 and round(factors[steps - 1] / peak, 9) <= VANISHED:  # 0.1 * 0.1 is above 0.01
        steps -= 1
    if 2 * steps >= len(factors):
        return ""
    epochs = steps * scheduler.interval / setup.problem.num_samples
    vanishes = f"the learning rate vanishes after {epochs:.3g} epochs"
    cause = f"{schedule.name} has cut it to {VANISHED:.0%} of its peak or less by its step {steps:,}"
    fix = "let the scheduler decay more slowly"
    if scheduler.interval < setup.problem.num_samples:
        # With ++ it also works for a file whose `_target_` is the scheduler, and which has no `interval`.
        fix = f"if its arguments count epochs, set ++algorithm.schedule.interval=epoch, or else {fix}"
    return f"{vanishes}, since {cause}: {fix}"
