"""Derives two curves from a run's history: its speedup and its statistical efficiency at the loss reached so far.

The loss reached so far is the last block of the monotone fit to the rows so far (`harness/crossing.py` draws such a
fit). The run was there at the centre of that block, and the baseline where its own fit has that loss. So a point
depends on no later row, and is the same whether it is sent live or derived afterwards.

The curves are not in `history.jsonl`. They use the recorded times, and not the repeated timings of a short real run.
"""

import math
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from harness.target import EXCHANGE, Target

PREFIX = "at_loss/"  # `wandb leet` sorts its charts by their keys, and cuts long ones
SPEEDUP = f"{PREFIX}speedup"
EFFICIENCY = f"{PREFIX}efficiency"
VALUE = f"{PREFIX}value"  # the value of the target's metric, at which the two ratios are taken


class _Block(NamedTuple):
    """The means of some consecutive evaluations. Their progress is the target's metric, negated if it should fall."""

    progress: float
    time_s: float
    epochs: float
    size: int = 1


class SpeedupCurves:
    """Gives each row of a run its points of the two curves.

    Args:
        baseline: all evaluations of the baseline, in the order of their samples.
        target: names the metric, and whether it should rise or fall. Its level is ignored.

    >>> def rows(*losses):
    ...     return [{"train/loss": loss, "time/run_s": at, "progress/epoch": at} for at, loss in enumerate(losses)]
    >>> curves = SpeedupCurves(rows(1.0, 0.8, 0.6, 0.4), Target(None))
    >>> [curves.add(row).get(SPEEDUP) for row in rows(1.0, 0.6, 0.4, 0.2)]
    [None, 2.0, 1.5, None]
    """

    def __init__(self, baseline: Iterable[Mapping[str, Any]], target: Target) -> None:
        self._metric = target.metric
        self._sign = 1 if target.rises else -1
        self._baseline: list[_Block] = []
        self._run: list[_Block] = []
        for row in baseline:
            self._extend_fit(self._baseline, row)

    def add(self, row: Mapping[str, Any]) -> dict[str, float]:
        """Take the run's next row, and return its points by their keys.

        It has none until the run has improved on its initial model, and none beyond the best value of the baseline.
        """
        if not self._extend_fit(self._run, row) or len(self._run) < 2:
            return {}
        reached = self._run[-1]
        place = bisect_left(self._baseline, reached.progress, key=lambda block: block.progress)
        if not 0 < place < len(self._baseline) or reached.time_s <= 0 or reached.epochs <= 0:
            return {}
        before = self._baseline[place - 1]
        after = self._baseline[place]
        fraction = (reached.progress - before.progress) / (after.progress - before.progress)
        return {
            SPEEDUP: (before.time_s + fraction * (after.time_s - before.time_s)) / reached.time_s,
            EFFICIENCY: (before.epochs + fraction * (after.epochs - before.epochs)) / reached.epochs,
            VALUE: self._sign * reached.progress,
        }

    def _extend_fit(self, blocks: list[_Block], row: Mapping[str, Any]) -> bool:
        """Add a row to a monotone fit by pooling adjacent violators. Return whether it has a value of the metric."""
        value = row.get(self._metric)  # the files of a run that has diverged may hold the text "nan"
        if not (isinstance(value, int | float) and math.isfinite(value)) or "progress/epoch" not in row:
            return False
        time_s = row["time/run_s"] + row.get(EXCHANGE, 0.0)
        block = _Block(self._sign * value, time_s, row["progress/epoch"])
        while blocks and block.progress < blocks[-1].progress:
            block = _pool_blocks(blocks.pop(), block)
        # On a plateau, the value was reached at its beginning.
        if not blocks or block.progress > blocks[-1].progress:
            blocks.append(block)
        return True


def derive_curves(
    rows: Sequence[Mapping[str, Any]], baseline: Sequence[Mapping[str, Any]], target: Target
) -> list[dict[str, float]]:
    """Return the points of each row of a run's history; see `SpeedupCurves`."""
    curves = SpeedupCurves(baseline, target)
    return [curves.add(row) for row in rows]


def _pool_blocks(first: _Block, second: _Block) -> _Block:
    size = first.size + second.size
    weight = second.size / size
    return _Block(
        first.progress + weight * (second.progress - first.progress),
        first.time_s + weight * (second.time_s - first.time_s),
        first.epochs + weight * (second.epochs - first.epochs),
        size,
    )
