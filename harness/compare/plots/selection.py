"""Chooses the cells that a figure shows, and records in the figure which ones it leaves out and why."""

from collections.abc import Callable, Mapping, Sequence
from typing import Self

import plotly.graph_objects as go

from harness.compare.plots.looks import Look, foremost, looks, with_speedup
from harness.compare.ranking.rows import RankingTable

MISSED = "the target was missed in at least one run"


class Selection:
    """The cells of a table that a figure shows. A new selection has all cells.

    Attributes:
        kept: the looks of the shown cells, in table order.
    """

    def __init__(self, table: RankingTable) -> None:
        self.kept = looks(table)
        self._left_out: dict[str, list[str]] = {}

    def keep(self, condition: Callable[[Look], object], otherwise: str) -> Self:
        """Keep the cells that meet a condition; `otherwise` is the reason for leaving out the rest."""
        candidates = self.kept
        self.kept = []
        for look in candidates:
            if condition(look):
                self.kept.append(look)
            else:
                self._left_out.setdefault(otherwise, []).append(look.name)
        return self

    def limit(self, most: int, noun: str) -> Self:
        """Keep as many cells as there is room for, beginning with the fastest of each series."""
        fitting_ids = {id(look) for look in foremost(self.kept, most)}
        return self.keep(lambda look: id(look) in fitting_ids, f"only {most} {noun} fit")

    def with_speedup(self, name: str) -> Self:
        """Keep the cells that have the speedup `name`, which is a key of `SPEEDUPS` in `ranking/lines.py`."""
        self.keep(lambda look: look.line.speedups, "there is no baseline")
        self.keep(lambda look: name == "throughput" or look.line.reach.reached, MISSED)
        return self.keep(lambda look: with_speedup([look], name), "the baseline has no time to the target")

    def noted(self, figure: go.Figure) -> go.Figure:
        """Return the figure with a record of the cells that it leaves out."""
        return note_left_out(figure, self._left_out)


def note_left_out(figure: go.Figure, names: Mapping[str, Sequence[str]]) -> go.Figure:
    """Return a figure with a record of the cells that it leaves out, by reason."""
    figure.layout.meta = (figure.layout.meta or {}) | {"left_out": names}
    return figure


def left_out(figure: go.Figure) -> Mapping[str, Sequence[str]]:
    """Return the names of the cells that a figure leaves out, by reason."""
    return (figure.layout.meta or {}).get("left_out", {})


def omission(reason: str, names: Sequence[str]) -> str:
    """Return the sentence of a caption that names cells which are left out."""
    return f"Left out, because {reason}: {'; '.join(names)}."
