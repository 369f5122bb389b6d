"""`twinclock.compare`: runs side by side, as `twinclock compare` shows them."""

from __future__ import annotations

import io
import os
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path

lazy import pandas as pd
lazy import plotly.graph_objects as go

from harness.api.notebook import print_once
from harness.compare.ranking.rows import RankingTable, tables
from harness.compare.reading.frames import make_frame, tabulate_evaluations, tabulate_runs
from harness.compare.reading.naming import distinguished
from harness.compare.reading.roles import change_roles
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import Skipped, read_runs, with_readable_rows
from harness.compare.reading.targets import Wanted, with_target
from harness.compare.reports.frames import list_ranked_runs, tabulate_winners
from harness.compare.reports.paper import write_latex, write_markdown
from harness.compare.reports.records import records, require_known
from harness.compare.text.answer import answer
from harness.compare.text.table import show, title
from harness.compare.verdict.contests import KINDS, list_races
from harness.errors import UserError, require
from harness.terminal.calls import advise_python_caller
from harness.terminal.console import Terminal
lazy from harness.compare.plots.catalogue import drawn  # imports Plotly
lazy from harness.compare.reports.report import html  # imports Plotly

Folder = str | os.PathLike


def compare(
    *runs: Folder | Iterable[Folder],
    metrics: Sequence[str] = (),
    target: Wanted | None = None,
    roles: Mapping[str, str] | None = None,
) -> Comparison:
    """Compare runs.

    Args:
        runs: results, folders of runs or sweeps, patterns, or lists of these; by default the folder "runs".
        metrics: further keys of the summary to show, such as "eval/accuracy".
        target: another target to rank by, such as "eval/accuracy>=0.9", or a value of the runs' own metric.
        roles: "method", "condition" or "repetition" for settings whose default role does not suit the study, such as
            {"algorithm.learning_rate": "condition"}.

    Raises:
        UserError: if there is no run to compare, no run has a metric, or the target or a role cannot be used.
    """
    folders: list = []
    for run in runs:
        if isinstance(run, Iterable) and not isinstance(run, str):
            folders += run
        else:
            folders.append(run)
    for folder in folders:
        require(isinstance(folder, Folder), "twinclock.compare", "takes results and folders", folder)
    compared, skipped = read_runs([Path(folder).expanduser() for folder in folders] if runs else ["runs"])
    compared, broken = with_readable_rows(compared)
    skipped += broken
    if not compared:
        reasons = "; ".join(f"{folder.directory}: {folder.reason}" for folder in skipped[:3])
        raise UserError(f"there is no run to compare ({reasons or 'the list is empty'})")
    if roles is not None:
        require(isinstance(roles, Mapping), "roles=", 'must be a dictionary such as {"data": "method"}', roles)
        compared = distinguished(change_roles(compared, roles, "roles: "))
    if target is not None:
        compared, lacking = with_target(compared, target, "target=")
        skipped += lacking
    metrics = [metrics] if isinstance(metrics, str) else metrics
    require_known(metrics, compared, "metrics=")
    return Comparison(compared, skipped, metrics, folders)


class Comparison:
    """A comparison of runs. A notebook shows the conclusions, the tables, and the losses over time."""

    def __init__(
        self,
        runs: Sequence[ComparedRun],
        skipped: Sequence[Skipped],
        metrics: Sequence[str],
        keeps_alive: object = None,
    ) -> None:
        self._runs = runs
        self._skipped = skipped
        self._metrics = metrics
        self._kept_alive = keeps_alive  # objects whose temporary folders are deleted once nothing refers to them

    @cached_property
    @advise_python_caller()
    def runs(self) -> pd.DataFrame:
        """A row for each run: its settings that vary, its seed, and its summary with the comparison's speedups."""
        return tabulate_runs(list_ranked_runs(self._tables))

    @cached_property
    @advise_python_caller()
    def evaluations(self) -> pd.DataFrame:
        """A row for each evaluation of each run: the run's settings that vary, and the row of its history."""
        return tabulate_evaluations(list_ranked_runs(self._tables))

    @cached_property
    @advise_python_caller()
    def winners(self) -> pd.DataFrame:
        """A row for each condition under which methods compete, with the `outcome`, the `winner` and its `lead`."""
        return tabulate_winners(self._tables)

    @property
    def roles(self) -> dict[str, str]:
        """The role of each setting that varies: "method", "condition" or "repetition"."""
        return dict(self._runs[0].roles) | {"seed": "repetition"}

    @cached_property
    @advise_python_caller()
    def figures(self) -> dict[str, go.Figure]:
        """Plotly figures by name, such as "loss_over_time". With several tables the names end in "_2" and so on."""
        figures = {}
        for number, table in enumerate(self._tables, start=1):
            suffix = f"_{number}" if number > 1 else ""
            for plot, figure in drawn(table):
                figures[plot.name + suffix] = figure
        return figures

    @cached_property
    @advise_python_caller()
    def answers(self) -> dict[str, list[tuple[str, str]]]:
        """The conclusions at the top of each table, as (label, sentence) pairs, keyed by the table's title."""
        return {title(table): list(answer(table)) for table in self._tables}

    @cached_property
    @advise_python_caller()
    def undecided(self) -> list[str]:
        """For each row that stopped too early to be ranked, the command or settings of a run that would rank it."""
        commands = []
        for table in self._tables:
            for kind in KINDS:
                commands += [race.command or " ".join(race.settings) for race in list_races(table, kind)]
        return commands

    @advise_python_caller()
    def to_dataframe(self) -> pd.DataFrame:
        """Return a row for each method under each condition, with the columns of `twinclock compare --csv`."""
        return make_frame(records(self._runs, self._metrics))

    @advise_python_caller()
    def to_latex(self) -> str:
        """Return the means and intervals of the ranking as LaTeX tables, which need no package."""
        return write_latex(self._tables)

    @advise_python_caller()
    def to_markdown(self) -> str:
        """Return the means and intervals of the ranking as Markdown tables."""
        return write_markdown(self._tables)

    @advise_python_caller()
    def to_html(self) -> str:
        """Return the report of `twinclock compare --html`, one page that works offline."""
        return html(self._runs, self._skipped, self._metrics)

    def show_figures(self, prefix: str = "") -> None:
        """Show the figures whose names begin with a prefix, in the notebook or in a browser."""
        for name, figure in self.figures.items():
            if name.startswith(prefix):
                figure.show()

    @cached_property
    @advise_python_caller()
    def _tables(self) -> list[RankingTable]:
        return tables(self._runs, self._metrics)

    @advise_python_caller()
    def __repr__(self) -> str:
        text = io.StringIO()
        show(self._runs, self._skipped, Terminal(file=text, force_jupyter=False, force_terminal=False), self._metrics)
        return text.getvalue().strip()

    def _ipython_display_(self) -> None:
        print_once(self)
        self.show_figures("loss_over_time")
