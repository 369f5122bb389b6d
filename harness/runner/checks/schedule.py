"""Tests a torch LR scheduler before the run, and makes sure that the optimizer has the options that it sets."""

from dataclasses import replace
from typing import Any

from algorithms.base import Algorithm
from algorithms.parts.optimizers.built_in import Momentum, PlainSGD
from algorithms.parts.optimizers.torch_schedulers import Scheduler, TorchSchedule
from harness.core.worker.samples.index_sampler import CHUNK
from harness.environment import sizes
from harness.errors import UserError, require
from harness.problems.directions import find_mode
from harness.runner.checks import Findings
from harness.runner.checks.budget import check_metric
from harness.runner.evaluation.vanished_rate import TRIED_STEPS, describe_vanished_rate
from harness.runner.program.evaluation_place import list_steering_metrics
from harness.runner.setup import Setup

_FEW = 100  # a chunk of fewer samples takes less time than the Python code between two kernel calls


def check_scheduler(setup: Setup) -> Findings:
    """Test the scheduler, and return the setup that will run and warnings of one line each.

    `OneCycleLR` sets a momentum, for which `PlainSGD` has no state. The optimizer is then replaced by `Momentum`.

    Raises:
        UserError: if the scheduler cannot be made or stepped, or sets an option that the algorithm does not have.
    """
    schedule = setup.algorithm.known_settings.schedule
    if not isinstance(schedule, TorchSchedule):
        return []
    scheduler = Scheduler(schedule, setup.algorithm, setup.problem, setup.update_samples, setup.budget_samples)
    if schedule.metric:
        return _check_evaluations(setup, schedule, scheduler)
    return try_steps(setup, schedule, scheduler, TRIED_STEPS)


def try_steps(setup: Setup, schedule: TorchSchedule, scheduler: Scheduler, steps: int) -> Findings:
    """Step a scheduler, and return the setup whose optimizer has the options that it sets, and warnings."""
    algorithm = setup.algorithm
    problem = setup.problem
    optimizer = algorithm.known_settings.optimizer
    # Step the scheduler `steps` times. If it fails only later, the run ends with the same message as here.
    rate = scheduler.rate(steps * scheduler.interval)
    scheduled_options = sorted({key for group in rate.groups for key in group.options})  # such as momentum or betas
    if scheduled_options and optimizer is None:
        sets = f"algorithm.schedule={schedule.name} sets {scheduled_options[0]}"
        fix = "give it cycle_momentum=false" if scheduled_options == ["momentum"] else "use another algorithm"
        raise UserError(f"{sets}, and algorithm={setup.choices['algorithm']} has no optimizer: {fix}")
    if scheduled_options and type(optimizer) is PlainSGD:
        with_state = Momentum(optimizer.weight_decay, momentum=0.0, nesterov=False, groups=optimizer.groups)
        setup = replace(setup, algorithm=replace_part(algorithm, optimizer, with_state))
    # A native kernel runs one chunk of samples per call, at one learning rate. So a short interval shortens the chunks.
    chunk = min(scheduler.interval, schedule.chunk_size(CHUNK, problem.num_samples))
    cause = f"algorithm.schedule.interval={schedule.interval} calls the native kernel every {chunk} samples"
    fix = "use a round number of samples, such as algorithm.schedule.interval=1000"
    is_slow = chunk < _FEW and setup.algorithm.releases_gil(problem)
    return [setup, f"{cause}, which is slow: {fix}"] if is_slow else [setup]


def warn_about_vanished_rate(setup: Setup) -> list[str]:
    """Return a warning if a scheduler with the default `interval` would end the learning early in the run."""
    schedule = setup.algorithm.known_settings.schedule
    if not isinstance(schedule, TorchSchedule) or schedule.interval != "step":
        return []
    warning = describe_vanished_rate(setup, setup.budget_samples)
    return [warning] if warning else []


def _check_evaluations(setup: Setup, schedule: TorchSchedule, scheduler: Scheduler) -> Findings:
    """Refuse a scheduler with a metric that the run cannot give it, and warn if it needs many evaluations."""
    list_steering_metrics(setup)  # this refuses a run whose workers cannot wait for the metric
    check_metric(setup, "algorithm.schedule.metric", schedule.metric or "")
    if schedule.lacks_mode and find_mode(setup.problem, schedule.metric or "") is None:
        unknown = f"algorithm.schedule.metric={schedule.metric} does not state whether it should fall or rise"
        fix = "give the scheduler the argument mode, min or max, as +algorithm.schedule.options.mode=max does"
        raise UserError(f"{unknown}: {fix}")
    most = sizes.OBSERVATIONS.most
    rule = f"must give at most {most:,} evaluations, not {scheduler.steps:,}: raise it, or set a lower budget.epochs"
    require(scheduler.steps <= most, "algorithm.schedule.interval", rule, schedule.interval)
    often = f"algorithm.schedule.interval=step evaluates {schedule.metric} after every step"
    return [f"{often}: algorithm.schedule.interval=epoch is usual"] if schedule.interval == "step" else []


def schedule_by_samples(setup: Setup) -> Algorithm:
    """Return the algorithm for a baseline, whose scheduler steps at the same sample counts as this run's."""
    schedule = setup.algorithm.known_settings.schedule
    if not isinstance(schedule, TorchSchedule) or schedule.interval != "step":
        return setup.algorithm
    return replace_part(setup.algorithm, schedule, replace(schedule, interval=setup.update_samples))


def replace_part(algorithm: Algorithm, old: object, new: Any) -> Algorithm:
    """Return a copy of the algorithm in which the field that holds the object `old` holds `new`."""
    return replace(algorithm, **{name: new for name, part in vars(algorithm).items() if part is old})
