"""Lets the search of a row start from the nearest known result: that of fewer workers, or of its baseline."""

import math
from dataclasses import replace

from harness.commands.tune.cases import TuningRow
from harness.commands.tune.decided import DecidedRow
from harness.runner.baselines.setups import make_matching_baseline
from harness.runner.baselines.tuned import RESERVE
from harness.runner.setup import Setup
from harness.tuning.settings import Question
from harness.tuning.trials import BATCH, Settings


def start_near(row: TuningRow, near: DecidedRow) -> tuple[Question, float | None]:
    """Return a row's question with the start that another row suggests, and the epochs to expect, if any.

    Only what the other row's runs with fresh seeds show is used, so that a resumed search asks for the same trials.
    """
    question = row.question
    near_setup = make_matching_baseline(near.row.setup) if near.row.case.is_sequential else near.row.setup
    if near.stop_epochs == math.inf or _runs_kernel(near_setup) != _runs_kernel(row.setup):
        return question, None
    values = dict(question.others)
    values |= {key: value for key, value in near.tuned.others if key in values and key != BATCH}
    near_batch = dict(near.tuned.others).get(BATCH)
    if BATCH in values and near_batch is not None and _has_batch_per_worker(row.setup):
        # The best batch of a worker falls with about the square root of the number of workers.
        num_halvings = math.floor(math.log2(row.setup.num_workers / near_setup.num_workers) / 2)
        values[BATCH] = max(question.least_batch, int(near_batch) // 2**num_halvings)
    others = tuple(values.items())
    growth = _count_step_samples(row.setup, others) / _count_step_samples(near_setup, near.tuned.others)
    rate = near.tuned.best.rate * math.sqrt(min(1.0, growth))  # a smaller batch is noisier
    epochs = near.stop_epochs / RESERVE * max(1.0, growth)  # a larger batch may need as many steps
    return replace(question, rate=rate, others=others), epochs


def _runs_kernel(setup: Setup) -> bool:
    return setup.algorithm.releases_gil(setup.problem)


def _has_batch_per_worker(setup: Setup) -> bool:
    return not setup.algorithm.splits_model and setup.algorithm.takes != "own"  # "own": it picks its samples itself


def _count_step_samples(setup: Setup, others: Settings) -> float:
    """Return the samples of one step, if a run has some tuned settings."""
    batch_size = dict(others).get(BATCH)
    if batch_size is None:
        return setup.step_samples
    return setup.step_samples * batch_size / (setup.algorithm.batch_size or setup.problem.num_samples)
