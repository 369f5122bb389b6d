"""Makes the program of a prediction: a run with fake tensors, which takes only as many steps as its timing needs."""

import math
from dataclasses import replace
from functools import partial

from harness.budget import MOST_SAMPLES, USUAL_EPOCHS
from harness.core.program.program import Program
from harness.runner.program.replay import read_replay
from harness.runner.setup import Setup

FAKE_STEPS = 3  # steps to simulate with fake tensors; the first is not measured, and DDP rebuilds buckets in the second
FAKE_STEPS_IF_SPLIT = 2  # the steps to simulate for a sharded or split model, whose later steps all equal the second
ASYNCHRONOUS_STEPS = 4  # the fewest steps of an asynchronous worker to measure, since their waiting times differ
FEDERATED_PERIODS = 6  # periods of a server's rounds to simulate; the first and the last are not measured


def make_predicted_program(setup: Setup) -> Program:
    """Return the program of a prediction. No evaluation locates a target in it, changes its rate or ends it early."""
    settings = setup.settings
    most_samples = find_sample_limit(setup, setup.allowed_samples)
    samples = min(most_samples, estimate_needed_samples(setup))
    milestones = settings.budget.milestones(samples, setup.step_samples)
    replay = read_replay(setup)
    parts = setup.algorithm, setup.problem, setup.data
    program = Program(*parts, settings.seed, samples, milestones, replay, setup.preflight, loader=settings.loader)
    return replace(program, savings=partial(setup.algorithm.suggest_savings, setup.problem), most_samples=most_samples)


def find_sample_limit(setup: Setup, budget_samples: int) -> int:
    """Return the most samples that a prediction may use. The default budget is ignored, since periods may be longer."""
    budget = setup.settings.budget
    is_default = (budget.epochs, budget.steps, budget.tokens, budget.rounds) == (USUAL_EPOCHS, None, None, None)
    return MOST_SAMPLES if is_default else budget_samples


def estimate_needed_samples(setup: Setup) -> int:
    """Return the number of samples that should suffice for a prediction. The simulator uses more if needed."""
    algorithm = setup.algorithm
    preflight = setup.preflight
    period = preflight.period  # the number of steps after which a worker's communication repeats, if it is declared
    startup = preflight.startup_steps  # the first steps, which differ from later ones and are not measured
    if preflight.rounds is not None:  # the period of a federated server counts its clients' reports, and not steps
        return math.ceil(FEDERATED_PERIODS * (period or 1) * preflight.rounds.report_samples)
    if period is None:
        fake_steps = FAKE_STEPS_IF_SPLIT if algorithm.splits_model and algorithm.synchronous else FAKE_STEPS
        steps = startup + fake_steps - 1  # both counts include the first step
    elif algorithm.synchronous:
        steps = startup + period + 1  # a period ends when the step after it begins
    else:  # add a spare period, since a worker may claim batches of it before the others have finished the last one
        measured_periods = math.ceil(ASYNCHRONOUS_STEPS / period)
        steps = startup + period * (measured_periods + 1) + 1
    _, batches_per_step = preflight.batch_of(0, setup.num_workers)
    return steps * algorithm.batch_size * batches_per_step
