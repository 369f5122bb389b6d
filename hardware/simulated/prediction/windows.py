"""Chooses the stretch of a run with fake tensors whose mean step is the prediction: whole periods, after the start.

    step     1   2   3   4   5   6        a period of 4, with an exchange (x) after step 4
             |---|---|---|---x---|---|
                 [    window     ]

A step begins when the device has finished all work that it was given before the step's batch was sampled. The first
step is left out, because in it optimizers create their state, and stages of a pipeline exchange shapes.

If an algorithm states no `Preflight.period`, and its first steps differ in what they send or leave some workers without
contact, longer runs search for a period that shows twice. The search cannot find a period that changes later, or a rare
exchange between workers that also exchange more in every step. Such an algorithm must state its period.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from hardware.periods import SCALARS_BYTES, are_connected, find_period, groups_in
from hardware.simulated.prediction.collapse.symmetry import Symmetry
from harness.core.program.program import Program
from harness.problems.outline import whole_layout
lazy from hardware.simulated.prediction.steps import RankSteps

GROWTH = 4  # a run whose steps show no period is repeated with this many times as many
MOST_STEPS = 1200  # no run is repeated if a worker would take more steps than this
MOST_WORK = 600  # nor if the simulated ranks together would do the work of more steps than this
STATISTICS = 1e-4  # a payload of up to this many bytes per parameter is taken for statistics, and ignored
REPLAYED_WORK = 0.03  # the host's time for a replayed step, as a fraction of that for one that is run


class Unknown(Exception):
    """The steps that were run do not show the mean step. The message says why, and what would help."""


class Window(NamedTuple):
    """Whole periods of one rank, in virtual time."""

    begin_s: float
    end_s: float
    steps: int


def ignore_statistics(steps: Sequence[RankSteps], program: Program) -> None:
    """Leave small payloads, such as losses, out of the logs of sent bytes, so that they cannot hide a rare exchange."""
    exchanges_in_every_step = program.algorithm.uses_standard_step and not program.algorithm.decentralised
    if not exchanges_in_every_step:
        for worker in steps:
            num_parameters = whole_layout(program.problem)[-1].stop  # the end of the flat vector of parameters
            worker.sent.scalars_bytes = max(SCALARS_BYTES, STATISTICS * num_parameters)


def period_of(steps: Sequence[RankSteps], program: Program, num_ranks: int, symmetry: Symmetry | None) -> int:
    """Return the period that the algorithm states, or else the one that its steps show.

    Args:
        steps: the steps of each simulated worker.

    Raises:
        Unknown: if there is neither.
    """
    if program.preflight.period is not None:
        return program.preflight.period
    count = min(len(worker.begins) for worker in steps)
    skipped = min(program.preflight.startup_steps, max(0, count - 1))  # at least the last step remains
    # By worker, what it sent in each later step. Entry 0 of a log is what it sent before its first step.
    sent = [worker.sent.steps[skipped + 1 : len(worker.begins) + 1] for worker in steps]
    groups = groups_in(step for rank_steps in sent for step in rank_steps)
    if symmetry is not None:
        groups = [_add_translations(group[0], symmetry) for group in groups]
    if not are_connected(groups, program.workers(num_ranks), num_ranks):
        finding = "some workers sent nothing to the others"
    elif period := _find_common_period(sent, program.algorithm.synchronous):
        return period
    else:
        finding = "the communication did not repeat"
    fix = "raise the budget to two periods, or " if program.budget_samples >= program.most_samples else ""
    fix += "return Preflight(period=...) from the algorithm's `preflight` (1 if all steps are equal)"
    raise Unknown(f"no step time is predicted: in the {count} steps that were run {finding}: {fix}")


def _find_common_period(sent: Sequence[Sequence[Any]], is_synchronous: bool) -> int | None:
    """Return the number of steps after which all workers repeat what they send; None if they show no period."""
    if is_synchronous:
        return find_period(list(zip(*sent, strict=False)))
    periods = []
    for rank_steps in sent:
        period = find_period([step.size_bytes for step in rank_steps])  # only sizes, since peers may be drawn at random
        if period is None:
            return None
        periods.append(period)
    return int(np.lcm.reduce(periods))


def _add_translations(group: np.ndarray, symmetry: Symmetry) -> np.ndarray:
    """Return a group together with the symmetric groups, which were not simulated; shape (groups, ranks)."""
    if len(group) == 2:  # translated pairs may overlap, as neighbours on a ring do, which `siblings` would refuse
        return symmetry.translated(group[None, :], np.arange(symmetry.size)[:, None])
    return symmetry.siblings(group)


def windows_of(steps: Sequence[RankSteps], finish_s: Sequence[float], period: int, program: Program) -> list[Window]:
    """Return the whole periods of each simulated worker.

    A period ends when the step after it begins, since a run may end with messages of its own. A window reaches to the
    worker's end only if all steps are equal, and the algorithm has no servers and states no period.

    Raises:
        Unknown: if a worker has not taken a whole period.
    """
    startup_steps = program.preflight.startup_steps
    windows = []
    to_the_end = program.preflight.period is None and period == 1 and not program.algorithm.servers()
    for worker, end_s in zip(steps, finish_s, strict=True):
        boundaries_s = [begin.at_s for begin in worker.begins]
        start = startup_steps
        if to_the_end:
            boundaries_s.append(end_s)
            start = min(startup_steps, max(0, len(worker.begins) - 1))  # at least the last step remains
        num_steps = (len(boundaries_s) - 1 - start) // period * period  # rounded down to whole periods
        if num_steps <= 0:
            needed_steps = startup_steps + period + 1
            needs = f"a period of {period} needs {needed_steps} steps, and a worker took {len(worker.begins)}"
            is_spent = program.budget_samples >= program.most_samples  # the user's budget allows no longer run
            fix = "raise the budget, or leave it out" if is_spent else "the others are too much faster"
            raise Unknown(f"no step time is predicted: {needs}: {fix}")
        windows.append(Window(boundaries_s[start], boundaries_s[start + num_steps], num_steps))
    return windows


def longer(program: Program, metrics: dict[str, Any], num_ranks: int) -> Program | None:
    """Return the program with more steps if its run was too short for a prediction and more are cheap; else None."""
    if "predicted/unknown" not in metrics or program.budget_samples >= program.most_samples:
        return None
    _, batches_per_step = program.preflight.batch_of(0, program.workers(num_ranks))
    step_samples = program.algorithm.count_batch_samples(program.problem) * batches_per_step
    steps = program.budget_samples // step_samples
    more_steps = max(GROWTH * steps, 18)  # 18 steps show a period of 8 twice
    simulated_ranks = metrics["predicted/simulated_ranks"]
    # Estimate the longer run's work, over all ranks: as many steps are run in full as now, and the rest are added.
    steps_run = max(1, steps * simulated_ranks - metrics["sim/replayed_steps"])
    added_step_cost = REPLAYED_WORK if metrics["sim/replayed_steps"] else 1
    work = steps_run + added_step_cost * (more_steps * simulated_ranks - steps_run)
    if more_steps > MOST_STEPS or work > MOST_WORK:
        return None
    budget = min(more_steps * step_samples, program.most_samples)
    return replace(program, budget_samples=budget, milestones=[budget])
