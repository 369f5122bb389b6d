"""Computes a recipe's numbers from the tuned rows and the tuned baseline of one problem."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from statistics import geometric_mean

from algorithms.parts.optimizers.built_in import Momentum, Optimizer, PlainSGD
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer
from harness.commands.tune.answer import MeasuredRow, TunedRows, why_not
from harness.commands.tune.efficiency import has_same_optimizer
from harness.commands.tune.recipe_rows import is_large_batch_training
from harness.compare.grouping.statistics import CONFIDENCE, student
from harness.errors import UserError
from harness.problems.recipe import Recipe
from harness.runner.baselines.setups import make_matching_baseline
from harness.runner.defaults.epochs import count_growth
from harness.runner.defaults.rate import normalises_steps
from harness.runner.setup import Setup
from harness.tuning.critical_batch import FEWEST_BATCHES, CriticalBatch, fitted
from harness.tuning.learning_rate import point_of, rate_at
from harness.tuning.trials import RATE

RESERVE = 3.0  # the budget is this multiple of the epochs of tuned all-reduce, for unlucky seeds and untuned batches
UNTUNED_EPOCHS_FACTOR = 2.0  # stale and local steps have needed up to four times the epochs of tuned all-reduce
# From this multiple of the critical batch on, twice the batch saves at most an eighth of the steps.
SATURATED = 3.0
WASTEFUL = 8.0  # beyond this multiple, half the batch needs at most a ninth more steps


@dataclass(frozen=True)
class Findings:
    """The results of a tuning from which a recipe's settings follow.

    Args:
        best: the fastest sequential training with minibatches.
        law: the fit of the steps to the target over the global batch. `law.batch` is the critical batch size.
        rates: the learning rate for each global batch, with rising batches.
        sample_rate: the best rate of the problem's native kernel; None if the baseline has none.
        steps: the measured steps to the target for each global batch.
    """

    best: MeasuredRow
    law: CriticalBatch
    rates: dict[int, float]
    sample_rate: float | None
    steps: dict[int, float]

    @property
    def setup(self) -> Setup:
        """A run with the recipe's problem, target, optimizer and schedule."""
        return self.best.winner.row.setup

    @property
    def learning_rate(self) -> float:
        """The rate of the fastest sequential training."""
        return get_rate(self.best)

    @property
    def exponent(self) -> float:
        """The power of the batch by which the rate falls for batches below the tuned ones."""
        return 0.5 if normalises_steps(_get_optimizer(self.setup)) else 1.0

    @property
    def stale_share(self) -> float:
        """The fraction of a step's rate that asynchronous workers may divide among them.

        Staleness acts like momentum (Mitliagkas et al., 2016). So SGD with a momentum m of its own diverges, unless
        the rate also falls by 1 - m. Normalised steps only oscillate, and need a smaller margin.
        """
        optimizer = _get_optimizer(self.setup)
        if normalises_steps(optimizer):
            return 0.5
        momentum = 0.0
        if isinstance(optimizer, Momentum):
            momentum = optimizer.momentum
        elif isinstance(optimizer, TorchOptimizer):
            momentum = optimizer.options.get("momentum", 0.0)
        return float(f"{1 - max(momentum, 0.0):.3g}")

    @property
    def highest_local_rate(self) -> float | None:
        """The limit for the rate of local steps, whose noise makes SGD diverge at the best rate of a large batch."""
        return None if normalises_steps(_get_optimizer(self.setup)) else max(self.rates.values()) / 2

    @property
    def epochs(self) -> float:
        """The budget of the fastest sequential training.

        A recipe lets this budget grow with the batch, by `law`. The grown budget must cover the measured steps of every
        batch, however far these are from the law.
        """
        by_law = Recipe("sgd", self.learning_rate, self.exponent, self.law.batch, epochs=1.0)
        samples = 0.0  # the budget of the best batch, in samples, that suffices for every batch once it has grown
        for batch, steps in self.steps.items():
            growth = count_growth(by_law, batch, usual_batch=self.best.global_batch)  # this batch's budget factor
            samples = max(samples, steps * batch / growth)
        return float(f"{RESERVE * samples / self.setup.problem.num_samples:.2g}")

    @property
    def largest_batch(self) -> int:
        """The global batch beyond which a larger one hardly saves steps, or was not tuned.

        A tuned batch is preferred, since its rate and steps are measured. The fastest sequential batch is the minimum.
        """
        with_fewest_steps = min(self.steps, key=lambda batch: self.steps[batch])
        saturated = [batch for batch in self.steps if batch >= SATURATED * self.law.batch]
        batch = min([with_fewest_steps, *saturated])
        while batch > WASTEFUL * self.law.batch:
            batch //= 2
        return max(batch, self.best.global_batch)


def fit_recipe(contest: TunedRows) -> Findings:
    """Return what the results of a tuning say about the recipe of its problem.

    Raises:
        UserError: if too few batches have reached the target.
    """
    baseline = contest.sequential
    if not baseline.is_whole:  # a row is whole if it held the target with every seed
        cause = "some seeds missed the target: choose an easier one" if baseline.summaries else why_not(baseline)
        raise UserError(f"the sequential baseline has no reliable setting; {cause}")
    has_kernel = _runs_kernel(baseline)
    rows = [row for row in contest.rows if row.is_whole and is_large_batch_training(row.winner.row.setup)]
    rows = [row for row in rows if not _runs_kernel(row)]
    best = baseline
    if has_kernel:  # a native kernel has no batch to tune, so the fastest row of those with the fewest workers is used
        best = min(rows, key=lambda row: row.num_workers, default=baseline)
    # The rows come fastest first. If several have one batch, the last entry wins: `best`, or else the fastest row.
    by_batch = {row.global_batch: row for row in [*reversed(rows), best] if has_same_optimizer(row, best)}
    by_batch = dict(sorted(by_batch.items()))

    law = fitted({batch: _count_steps(row) for batch, row in by_batch.items()}, partial(student, CONFIDENCE))
    if law is None:
        reached = " and ".join(map(str, by_batch))
        raise UserError(
            f"it needs {FEWEST_BATCHES} global batches with the best optimizer, and only {reached} held the target "
            "with every seed: choose an easier target, or smaller batches"
        )
    best_rates = {batch: get_rate(row) for batch, row in by_batch.items()}
    failed_rates = {batch: _find_lowest_failure(row) for batch, row in by_batch.items()}
    steps = {batch: geometric_mean(_count_steps(row)) for batch, row in by_batch.items()}
    sample_rate = get_rate(baseline) if has_kernel else None
    return Findings(best, law, limit_rates(best_rates, failed_rates), sample_rate, steps)


def limit_rates(best_rates: Mapping[int, float], failed_rates: Mapping[int, float]) -> dict[int, float]:
    """Return each batch's best rate, lowered where that rate has failed at a larger batch, which has less noise.

    So no rate between two tuned batches reaches a rate that has failed at the larger one.

    Args:
        failed_rates: the lowest rate that was too high for each batch; infinity if none was.

    >>> limit_rates({64: 1.0, 256: 4.0, 1024: 2.83}, {64: 1.41, 256: 5.66, 1024: 4.0})
    {64: 1.0, 256: 2.83, 1024: 2.83}
    """
    rates = {}
    for batch, rate in best_rates.items():
        limit = min(failed for other, failed in failed_rates.items() if other >= batch)
        rates[batch] = rate if rate < limit else rate_at(point_of(limit) - 1)  # the next lower rate of the grid
    return rates


def get_rate(row: MeasuredRow) -> float:
    """Return the learning rate of a row's runs with fresh seeds."""
    return dict(row.winner.settings)[RATE]


def _find_lowest_failure(row: MeasuredRow) -> float:
    """Return the lowest rate above a row's own with which a trial or a fresh seed has missed the target."""
    search = row.winner.tuned.best
    rate = get_rate(row)
    if rate < search.rate:  # the tuning has lowered the rate, since a fresh seed missed the target
        return rate_at(point_of(rate) + 1)  # the next higher rate of the search's grid, with which that seed missed
    failed = [tried for tried, epochs in search.tried.items() if tried > rate and epochs == math.inf]
    return min(failed, default=math.inf)


def _count_steps(row: MeasuredRow) -> list[float]:
    """Return the steps to the target with each seed."""
    steps_per_epoch = row.winner.row.setup.problem.num_samples / row.global_batch
    return [summary["stat/epochs_to_target"] * steps_per_epoch for summary in row.summaries.values()]


def _get_optimizer(setup: Setup) -> Optimizer:
    return setup.algorithm.known_settings.optimizer or PlainSGD(0.0)


def _runs_kernel(row: MeasuredRow) -> bool:
    setup = row.winner.row.setup
    if row.winner.row.case.is_sequential:
        setup = make_matching_baseline(setup)
    return setup.algorithm.releases_gil(setup.problem)
