"""`twinclock.compare`: runs side by side, as `twinclock compare` shows them."""

from __future__ import annotations

import io
import os
from collections.abc import Iterable, Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from rich.console import Console

from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import Run, Skipped, read_runs, with_readable_rows
from harness.compare.reading.targets import Wanted, with_target
from harness.compare.reports.records import records, require_known
from harness.compare.text.answer import KINDS, answer
from harness.compare.text.table import show, title
from harness.compare.verdict.undecided import undecided
from harness.errors import UserError, require

if TYPE_CHECKING:
    import pandas as pd
    import plotly.graph_objects as go

Folder = str | os.PathLike


def compare(*runs: Folder | Iterable[Folder], metrics: Sequence[str] = (), target: Wanted | None = None) -> Comparison:
    """Compare runs.

    Args:
        runs: results, folders of runs or sweeps, patterns, or lists of these; by default the folder "runs".
        metrics: further keys of the summary to show, such as "eval/accuracy".
        target: another target to rank by, such as "eval/accuracy>=0.9", or a value of the runs' own metric.

    Raises:
        UserError: if there is no run to compare, no run has a metric, or the target cannot be read.
    """
    given = [
        each for run in runs for each in (run if isinstance(run, Iterable) and not isinstance(run, str) else [run])
    ]
    for each in given:
        require(isinstance(each, Folder), "twinclock.compare", "takes results and folders", each)
    found, skipped = read_runs([Path(each).expanduser() for each in given] if runs else ["runs"])
    found, broken = with_readable_rows(found)
    if not found:
        reasons = "; ".join(f"{each.directory}: {each.reason}" for each in (*skipped, *broken)[:3])
        raise UserError(f"there is no run to compare ({reasons or 'the list is empty'})")
    if target is not None:
        found, lacking = with_target(found, target, "target=")
        broken += lacking
    metrics = [metrics] if isinstance(metrics, str) else metrics
    require_known(metrics, found, "metrics=")
    return Comparison(found, [*skipped, *broken], metrics, given)


class Comparison:
    """A comparison of runs. A notebook shows the conclusions, the tables, and the losses over time."""

    def __init__(
        self, runs: Sequence[Run], skipped: Sequence[Skipped], metrics: Sequence[str], keeps_alive: object = None
    ) -> None:
        self._runs = runs
        self._skipped = skipped
        self._metrics = metrics
        self._kept_alive = keeps_alive

    @cached_property
    def figures(self) -> dict[str, go.Figure]:
        """Plotly figures by name, such as "loss_over_time". With several tables the names end in "_2" and so on."""
        from harness.compare.plots.catalogue import drawn  # noqa: PLC0415 - imports Plotly

        found = enumerate(tables(self._runs, self._metrics), start=1)
        return {plot.name + (f"_{i}" if i > 1 else ""): figure for i, table in found for plot, figure in drawn(table)}

    @cached_property
    def answers(self) -> dict[str, list[tuple[str, str]]]:
        """The conclusions at the top of each table, as (label, sentence) pairs, keyed by the table's title."""
        return {title(table): list(answer(table)) for table in tables(self._runs)}

    @cached_property
    def undecided(self) -> list[str]:
        """For each row that stopped too early to be ranked, the command or settings of a run that would rank it."""
        races = (race for table in tables(self._runs) for kind in KINDS for race in undecided(table.on(kind)))
        return [race.command or " ".join(race.settings) for race in races]

    def to_dataframe(self) -> pd.DataFrame:
        """Return a row for each algorithm and number of workers, with the columns of `twinclock compare --csv`."""
        import pandas as pd  # noqa: PLC0415 - takes half a second

        return pd.DataFrame(records(self._runs, self._metrics))

    def to_html(self) -> str:
        """Return the report of `twinclock compare --html`, one page that works offline."""
        from harness.compare.reports.report import html  # noqa: PLC0415 - imports Plotly

        return html(self._runs, self._skipped, self._metrics)

    def show_figures(self, prefix: str = "") -> None:
        """Show the figures whose names begin with a prefix, in the notebook or in a browser."""
        for name, figure in self.figures.items():
            if name.startswith(prefix):
                figure.show()

    def __repr__(self) -> str:
        text = io.StringIO()
        show(self._runs, self._skipped, Console(file=text, force_jupyter=False, force_terminal=False), self._metrics)
        return text.getvalue().strip()

    def _ipython_display_(self) -> None:
        print(self)
        self.show_figures("loss_over_time")
