"""How each synchronous algorithm scales: its critical batch size, and predictions for other numbers of workers.

A prediction keeps the problem, target and machine, and the per-worker batch size of the nearest row. Its number of
steps comes from the fit, and their time from a simulation of that many steps. Real machines get no predicted time.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

from harness.commands.tune.answer import Entry, MeasuredRow, TunedRows
from harness.commands.tune.efficiency import has_same_optimizer
from harness.commands.tune.study import grouped
from harness.compare.grouping.statistics import CONFIDENCE, student
from harness.tuning.critical_batch import CriticalBatch, fitted
from harness.tuning.ladder import time_steps
from harness.tuning.trials import BATCH, RATE, Search, together

BEYOND = 2  # predictions go this factor above the most workers that were tuned, and below the smallest measured batch


@dataclass(frozen=True)
class ScalingRows:
    """The rows of one algorithm on one machine.

    Args:
        rows: the rows whose seeds all reached the target, by number of workers.
        steps: the steps of each run, by global batch.
        fit: the fit of the critical batch size; None with fewer than three global batch sizes, or for an asynchronous
            algorithm.
        predictions: predicted entries with the same keys as measured entries, by number of workers.
    """

    rows: Sequence[MeasuredRow]
    steps: dict[int, list[float]]
    fit: CriticalBatch | None
    predictions: Sequence[Entry] = ()

    @property
    def series(self) -> tuple[str, ...]:
        """The algorithm, the hardware, and further settings that vary."""
        return self.rows[0].winner.row.series


def scalings(contest: TunedRows) -> Search[list[ScalingRows]]:
    """Fit each algorithm's steps to the target, and simulate the times at the predicted numbers of workers."""
    whole_rows = [row for row in contest.rows if row.is_whole]
    series = grouped(whole_rows, lambda row: row.winner.row.series)
    searches = [_fit_scaling(sorted(rows, key=lambda row: row.num_workers), contest) for rows in series]
    return (yield from together(searches))


def _fit_scaling(rows: Sequence[MeasuredRow], contest: TunedRows) -> Search[ScalingRows]:
    """Fit the critical batch size of one algorithm's rows, and predict the powers of two of workers that they lack."""
    setup = rows[0].winner.row.setup
    steps: dict[int, list[float]] = {}  # the steps to the target with each seed, by global batch
    if not setup.algorithm.synchronous or setup.algorithm.takes == "own":  # "own": it picks its samples itself
        return ScalingRows(rows, {}, None)
    for row in [*rows, *_select_comparable_baseline(rows[0], contest.baseline)]:
        epochs = [epoch for (epoch,) in row.samples("stat/epochs_to_target")]
        steps.setdefault(row.global_batch, [epoch * setup.problem.num_samples / row.global_batch for epoch in epochs])
    scaling = ScalingRows(rows, steps, fit=fitted(steps, partial(student, CONFIDENCE)))  # with intervals by Student's t
    # Predictions need rows that differ only in workers, batch and rate, and in which each worker takes its own batch.
    variants = set()
    for row in rows:
        variants.add(tuple(setting for setting in row.winner.settings if setting[0] not in (BATCH, RATE)))
    has_batch_per_worker = all(row.global_batch == row.batch_size * row.num_workers for row in rows)
    is_predictable = len(variants) == 1 and has_batch_per_worker
    if scaling.fit is None or not scaling.fit.holds or not is_predictable:
        return scaling
    highest_power = math.floor(math.log2(BEYOND * rows[-1].num_workers))
    untuned_counts = sorted({2**power for power in range(1, highest_power + 1)} - {row.num_workers for row in rows})
    smallest_batch = min(steps) / BEYOND
    counts = [count for count in untuned_counts if count * _find_nearest(rows, count).batch_size >= smallest_batch]
    predictions = yield from together([_predict_entry(count, rows, scaling.fit, contest.baseline) for count in counts])
    return replace(scaling, predictions=predictions)


def _find_nearest(rows: Sequence[MeasuredRow], count: int) -> MeasuredRow:
    return min(rows, key=lambda row: abs(math.log(row.num_workers / count)))


def _select_comparable_baseline(row: MeasuredRow, baseline: MeasuredRow | None) -> list[MeasuredRow]:
    """Return `[baseline]` if the row's algorithm is the baseline with a larger batch, else an empty list."""
    if baseline is None or not baseline.is_whole:
        return []
    algorithm = row.winner.row.setup.algorithm
    is_central_sgd = algorithm.is_sgd and not algorithm.decentralised
    return [baseline] if is_central_sgd and has_same_optimizer(row, baseline) else []


def _predict_entry(
    count: int, rows: Sequence[MeasuredRow], fit: CriticalBatch, baseline: MeasuredRow | None
) -> Search[Entry]:
    """Predict the entry for `count` workers: the fit gives the steps, and one simulated trial gives their time."""
    row = rows[0].winner.row
    nearest = _find_nearest(rows, count)
    batch = count * nearest.batch_size
    steps = fit.steps(batch)
    time_s = None
    epochs = steps * batch / row.setup.problem.num_samples
    if not row.case.is_real:
        others = nearest.winner.settings[:-1]  # the rate is always the last setting
        timed = yield from time_steps(row.case.with_workers(count), others)
        time_s = None if timed.error else epochs * timed.epoch_s
    entry: Entry = {"algorithm": row.series[0], "hardware": row.series[1], "num_workers": count, "predicted": True}
    entry |= {"global_batch": batch, "steps_to_target": steps, "epochs_to_target": epochs, "time_to_target_s": time_s}
    entry["speedup"] = baseline.mean().value / time_s if baseline and time_s else None
    entry["statistical_efficiency"] = baseline.mean("stat/epochs_to_target").value / epochs if baseline else None
    return entry
