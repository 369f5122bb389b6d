"""Makes the program of a run: its samples, its evaluation points, its probes, and how it ends."""

import math
from dataclasses import replace

from harness.core.program.program import Ending, Program
from harness.problems.single_samples import try_collate_fn
from harness.runner.program.evaluation_place import evaluates_on_workers, get_metric_schedule, list_steering_metrics
from harness.runner.program.prediction import make_predicted_program
from harness.runner.program.probe_points import plan_probes
from harness.runner.program.replay import read_replay
from harness.runner.program.sparse_tables import find_sparse_tables
from harness.runner.program.stream_division import count_shares, divide_stream, is_divided
from harness.runner.setup import Setup
from harness.sampling.local_policies import LocalData, Sharded
from harness.sampling.splits import IID


def make_program(setup: Setup, probes: bool = False) -> Program:
    """Return the program that the hardware executes. This loads the data.

    Args:
        probes: whether workers take probes, the extra snapshots that find out when a target is reached.
    """
    if setup.problem.is_fake:
        return make_predicted_program(setup)
    if setup.may_pass_one_sample:  # a baseline or a trial may have other batches than the checked run
        try_collate_fn(setup.problem)
    settings = setup.settings
    budget = settings.budget
    target = settings.target
    samples = setup.budget_samples
    milestones = _choose_milestones(setup, samples)
    replay = read_replay(setup)
    parts = setup.algorithm, setup.problem, setup.data
    program = Program(*parts, settings.seed, samples, milestones, replay, setup.preflight, loader=settings.loader)
    program = replace(program, pools_statistics=_must_pool_statistics(setup), constant_buffers=_find_unstated(setup))
    # Workers that report their own models or shards do so after whole steps, so a step needs one evaluation at most.
    if (program.observes_own or program.pools_statistics) and setup.algorithm.synchronous:
        milestones = _keep_last_of_each_step(milestones, setup.step_samples)
    program = replace(
        program,
        milestones=milestones,
        evaluates_on_workers=evaluates_on_workers(setup),
        sparse_tables=find_sparse_tables(setup),
        division=divide_stream(setup),
        steering_metrics=list_steering_metrics(setup),
        round_limit=setup.round_limit,
        timetable=setup.timetable,
    )
    if setup.timed_as is not None:
        program = replace(program, timed_as=make_program(setup.large()))
    if budget.may_end_early:
        # With `at_target`, the runner ends the run. It also does so for a patience whose metric workers do not await.
        at_target = budget.until_target or (budget.patience is not None and not program.steering_metrics)
        ending = Ending(budget.seconds or math.inf, at_target, epochs=setup.stop_epochs, patience=settings.patience)
        program = replace(program, ending=ending)
    if not probes or (target.level is None and setup.trial is None) or target.resolution is None:
        return program
    return plan_probes(setup, program, target.resolution)


def _must_pool_statistics(setup: Setup) -> bool:
    """Return whether the model has running statistics, for which the workers' data may differ in distribution."""
    return may_data_differ(setup) and bool(setup.problem.traits.statistics)


def _find_unstated(setup: Setup) -> frozenset[str]:
    """Return the buffers that `check_buffers` would have asked about, if the dry run had changed them."""
    problem = setup.problem
    if not may_buffers_differ(setup) or problem.pooled_buffers is not None:
        return frozenset()
    return frozenset(problem.traits.idle_buffers).difference(problem.traits.statistics)


def may_buffers_differ(setup: Setup) -> bool:
    """Return whether a user's model is trained by workers or clients whose data differ, and is evaluated as one."""
    partition = setup.algorithm.known_settings.partition
    clients_differ = partition is not None and not isinstance(partition, IID)
    has_one_model = setup.algorithm.compared_with not in ("itself", "nothing")
    return setup.problem.runs_user_code and has_one_model and (clients_differ or may_data_differ(setup))


def may_data_differ(setup: Setup) -> bool:
    """Return whether the workers' data may differ in distribution."""
    is_skewed = isinstance(setup.data, LocalData) and not isinstance(setup.data, Sharded)
    return (is_skewed or is_divided(setup)) and count_shares(setup) > 1


def _choose_milestones(setup: Setup, samples: int) -> list[int]:
    """Return the sample counts of the evaluations. If a schedule follows a metric, its interval sets them."""
    schedule = get_metric_schedule(setup)
    if schedule is None and setup.trial is not None:  # a trial needs no history
        return [samples]
    if schedule is None:
        return setup.settings.budget.milestones(samples, setup.stride)
    interval = schedule.interval_samples(setup.update_samples, setup.problem.num_samples)
    return [*range(interval, samples, interval), samples]


def _keep_last_of_each_step(milestones: list[int], step_samples: int) -> list[int]:
    """Drop the evaluation points at which every worker would report the same model again.

    >>> _keep_last_of_each_step([4, 8, 12, 16, 20, 24], 10)
    [8, 20, 24]
    """
    last_by_step = {(samples + step_samples - 1) // step_samples: samples for samples in milestones}
    return list(last_by_step.values())
