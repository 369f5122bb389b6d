"""The panels that begin a tuning's report. They are a comparison's main figures, drawn for the fresh seeds' runs."""

from collections.abc import Sequence
from pathlib import Path

from harness.commands.tune.answer import Contest, Measured
from harness.compare.grouping.cells import Cell
from harness.compare.plots.catalogue import draw_plots, list_plots
from harness.compare.ranking.baselines import Baseline, against
from harness.compare.ranking.lines import SPEEDUPS
from harness.compare.ranking.rows import Table, rank_against
from harness.compare.reading.run import Run
from harness.compare.reading.runs import read_run, with_readable_rows
from harness.compare.reading.settings import WORKERS
from harness.compare.reports.export import Captioned, name_figures


def rank_winners(contests: Sequence[Contest]) -> Table | None:
    """Return the table of one problem's winners on each clock, with the tuning's speedups; None without any run."""
    runs = []
    for contest in contests:
        for row in contest.rows:
            runs += _compare_runs(row, contest.baseline)
    sequential = (_read_runs(contest.baseline) for contest in contests if contest.baseline)
    baselines = [Baseline(Cell(repeats), tried=1, is_tuned=True) for repeats in sequential if repeats]
    return rank_against(runs, baselines) if runs else None


def draw_panels(table: Table | None) -> dict[str, Captioned]:
    """Return the panels that have data, by name."""
    if not table:
        return {}
    return name_figures(draw_plots(table, [plot for plot in list_plots(table) if plot.is_panel]))


def _read_runs(row: Measured) -> list[Run]:
    """Read a row's runs. They are named without their tuned settings, so that a line joins all numbers of workers."""
    loaded = (read_run(Path(final.record)) for final in row.winner.runs.values() if final.record)
    runs, _ = with_readable_rows([run for run in loaded if isinstance(run, Run)])
    settings = [word.partition("=") for word in _list_varied(row)]
    varied = ",".join(f"{key.rpartition('.')[2]}={value}" for key, _, value in settings)
    typed = {key.lstrip("+"): value for key, _, value in settings} | {WORKERS: row.num_workers}
    as_sweep = {"group": "tuning", "varied": typed}  # the tuned settings then count as following the typed ones
    manifests = [{**run.manifest, **as_sweep, "name": run.id} for run in runs]
    return [run.changed(manifest=new, varied={"algorithm": varied}) for run, new in zip(runs, manifests, strict=True)]


def _list_varied(row: Measured) -> list[str]:
    """Return the overrides that tell a row from others of its contest. The contest's title has the problem."""
    return [word for word in row.winner.row.varied if not word.startswith(("problem", "target", "weights."))]


def _compare_runs(row: Measured, baseline: Measured | None) -> list[Run]:
    """Return a row's runs with speedups whose geometric mean is that of the tuning's table.

    A run that missed the target is compared with a run of the baseline, at their common value.
    """
    runs = _read_runs(row)
    if baseline is None:
        return runs
    baseline_runs = {run.seed: run for run in _read_runs(baseline) if run.seed in baseline.summaries}
    if not baseline_runs:
        return runs
    compared = [against(run, baseline_runs.get(run.seed, next(iter(baseline_runs.values())))) for run in runs]
    if row.summaries.keys() == baseline.summaries.keys():
        return compared
    return [_compare_with_mean(run, baseline) if run.seed in row.summaries else run for run in compared]


def _compare_with_mean(run: Run, baseline: Measured) -> Run:
    """Return a run with its speedups against the baseline's mean, for a row that has other seeds than the baseline."""
    speedup = baseline.mean("target/time_s").value / run.summary["target/time_s"]
    efficiency = baseline.mean("stat/epochs_to_target").value / run.summary["stat/epochs_to_target"]
    speedups = zip(SPEEDUPS.values(), (speedup, speedup / efficiency, efficiency), strict=True)
    return run.changed(summary={**run.summary, **dict(speedups)})
