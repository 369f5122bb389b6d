"""Derives two curves from a run's history: its speedup and its statistical efficiency at the loss reached so far.

The run and its baseline each get a monotone fit (`harness/crossing.py` draws one), which averages consecutive
evaluations into blocks until each block is better than the one before. Each block of the run gives a point: the time or
the epochs that the baseline's fit needs for the block's loss, divided by the block's own. A block is decided (final)
once the run has trained a quarter longer. So a point is the same whether it is sent live or derived afterwards, and a
late spike moves no early point. The curves are not in `history.jsonl`.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from harness.crossing import DECIDING_GROWTH
from harness.target import EXCHANGE, Target

PREFIX = "at_loss/"  # `wandb leet` sorts its charts by their keys, and cuts long ones
SPEEDUP = f"{PREFIX}speedup"
EFFICIENCY = f"{PREFIX}efficiency"
VALUE = f"{PREFIX}value"  # the value of the target's metric, at which the two ratios are taken


class Point(NamedTuple):
    """The values of the three keys above, and the epochs of the first and the last evaluation that they hold for."""

    values: dict[str, float]
    first_epoch: float
    last_epoch: float


class _Block(NamedTuple):
    """The means of some consecutive evaluations. Their progress is the target's metric, negated if it should fall."""

    progress: float
    time_s: float
    epochs: float
    first_epoch: float
    last_epoch: float
    size: int = 1  # the number of evaluations


def derive_curves(
    rows: Sequence[Mapping[str, Any]], baseline: Sequence[Mapping[str, Any]], target: Target, has_ended: bool = True
) -> list[Point]:
    """Return a run's points, from the first that is better than its initial model to the best value of the baseline.

    Args:
        rows, baseline: all evaluations of each run, in the order of their samples.
        target: names the metric, and whether it should rise or fall. Its level is ignored.
        has_ended: False leaves out the points that later rows may still move.

    >>> def rows(*losses):
    ...     return [{"train/loss": loss, "time/run_s": at, "progress/epoch": at} for at, loss in enumerate(losses)]
    >>> [point.values[SPEEDUP] for point in derive_curves(rows(10, 6, 4, 2), rows(10, 8, 6, 4), Target(None))]
    [2.0, 1.5]
    """
    baseline_fit = _fit_blocks(baseline, target, has_ended=True)
    points = []
    for reached in _fit_blocks(rows, target, has_ended)[1:]:  # the first block has the initial model
        place = bisect_left(baseline_fit, reached.progress, key=lambda block: block.progress)
        is_within_baseline = 0 < place < len(baseline_fit)  # a block lies on each side, to interpolate between
        if not is_within_baseline or reached.time_s <= 0 or reached.epochs <= 0:
            continue
        before = baseline_fit[place - 1]
        after = baseline_fit[place]
        fraction = (reached.progress - before.progress) / (after.progress - before.progress)
        values = {
            SPEEDUP: (before.time_s + fraction * (after.time_s - before.time_s)) / reached.time_s,
            EFFICIENCY: (before.epochs + fraction * (after.epochs - before.epochs)) / reached.epochs,
            VALUE: reached.progress if target.rises else -reached.progress,
        }
        points.append(Point(values, reached.first_epoch, reached.last_epoch))
    return points


def _fit_blocks(rows: Sequence[Mapping[str, Any]], target: Target, has_ended: bool) -> list[_Block]:
    """Return a monotone fit. A block that is worse than the one before is pooled with it, unless that one is final."""
    sign = 1 if target.rises else -1
    decided: list[_Block] = []
    pending: deque[_Block] = deque()
    for row in rows:
        value = row.get(target.metric)  # the files of a run that has diverged may hold the text "nan"
        if not (isinstance(value, int | float) and math.isfinite(value)) or "progress/epoch" not in row:
            continue
        epoch = row["progress/epoch"]
        time_s = row["time/run_s"] + row.get(EXCHANGE, 0.0)  # with the time that averaging the models would take
        block = _Block(sign * value, time_s, epochs=epoch, first_epoch=epoch, last_epoch=epoch)
        while pending and block.progress < pending[-1].progress:
            block = _pool_blocks(pending.pop(), block)
        pending.append(block)
        while len(pending) > 1 and epoch >= DECIDING_GROWTH * pending[0].last_epoch:
            decided.append(pending.popleft())
    if has_ended:
        decided += pending
    fit: list[_Block] = []
    for block in decided:
        if not fit or block.progress > fit[-1].progress:  # on a plateau, the value was reached at its beginning
            fit.append(block)
    return fit


def _pool_blocks(first: _Block, second: _Block) -> _Block:
    size = first.size + second.size
    weight = second.size / size
    progress = first.progress + weight * (second.progress - first.progress)
    time_s = first.time_s + weight * (second.time_s - first.time_s)
    epochs = first.epochs + weight * (second.epochs - first.epochs)
    return _Block(progress, time_s, epochs, first.first_epoch, second.last_epoch, size)
