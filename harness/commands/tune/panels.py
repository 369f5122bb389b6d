"""The panels that begin a tuning's report. They are a comparison's main figures, drawn for the fresh seeds' runs."""

from collections.abc import Sequence
from pathlib import Path

from harness.commands.tune.answer import Contest, Measured
from harness.compare.grouping.cells import Cell
from harness.compare.plots.catalogue import draw_plots, list_plots
from harness.compare.ranking.baselines import against
from harness.compare.ranking.best_baseline import Baseline
from harness.compare.ranking.lines import SPEEDUPS
from harness.compare.ranking.rows import Table, rank_against
from harness.compare.ranking.unnamed import TUNED_SETTINGS
from harness.compare.reading.roles import assign_roles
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
    return rank_against(_join_seeds(runs), baselines) if runs else None


def draw_panels(table: Table | None) -> dict[str, Captioned]:
    """Return the panels that have data, by name."""
    if not table:
        return {}
    return name_figures(draw_plots(table, [plot for plot in list_plots(table) if plot.is_panel]))


def _join_seeds(runs: Sequence[Run]) -> list[Run]:
    """Return the runs with roles by which a row's seeds are averaged, even if its data follow the seed.

    Each value of a swept setting is tuned in a row of its own, even if it is a seed, as `algorithm.mixing.seed` is.
    """
    swept: set[str] = set()
    for run in runs:
        swept.update(run.manifest["varied"])
    roles = {name: role for name, role in assign_roles(runs)[0].roles.items() if name not in swept}
    return [run.changed(roles=roles) for run in runs]


def _read_runs(row: Measured) -> list[Run]:
    """Read a row's runs, relabelled as jobs of one sweep over seeds, workers and the settings that the user has varied.

    The labels omit the tuned settings, which differ between numbers of workers and would split a figure's line.
    """
    loaded = (read_run(Path(final.record)) for final in row.winner.runs.values() if final.record)
    runs, _ = with_readable_rows([run for run in loaded if isinstance(run, Run)])
    settings = [word.partition("=") for word in _list_varied(row)]  # such as ("algorithm.period", "=", "8")
    label = ",".join(f"{key.rpartition('.')[2]}={value}" for key, _, value in settings)  # such as "period=8"
    swept_values = {key.lstrip("+"): value for key, _, value in settings} | {WORKERS: row.num_workers}
    relabelled = []
    for run in runs:
        manifest = {**run.manifest, "group": "tuning", "varied": swept_values | {"seed": run.seed}, "name": run.id}
        manifest[TUNED_SETTINGS] = [key for key, _ in row.winner.settings]
        relabelled.append(run.changed(manifest=manifest, varied={"algorithm": label}))
    return relabelled


def _list_varied(row: Measured) -> list[str]:
    """Return the overrides that tell a row from others of its contest. The contest's title has the problem."""
    return [word for word in row.winner.row.varied if not word.startswith(("problem", "target", "weights."))]


def _compare_runs(row: Measured, baseline: Measured | None) -> list[Run]:
    """Return a row's runs with speedups whose geometric mean is that of the tuning's table.

    A run that missed the target is compared with a run of the baseline, at the best value that both have reached.
    """
    runs = _read_runs(row)
    if baseline is None:
        return runs
    baseline_runs = {run.seed: run for run in _read_runs(baseline) if run.seed in baseline.summaries}
    if not baseline_runs:
        return runs
    fallback = next(iter(baseline_runs.values()))  # for the seeds with which the baseline has no result
    compared = [against(run, baseline_runs.get(run.seed, fallback)) for run in runs]
    if row.summaries.keys() == baseline.summaries.keys():  # both held the target with the same seeds, so runs pair up
        return compared
    return [_compare_with_mean(run, baseline) if run.seed in row.summaries else run for run in compared]


def _compare_with_mean(run: Run, baseline: Measured) -> Run:
    """Return a run with its speedups against the baseline's mean, for a row that has other seeds than the baseline."""
    speedup = baseline.mean("target/time_s").value / run.summary["target/time_s"]
    efficiency = baseline.mean("stat/epochs_to_target").value / run.summary["stat/epochs_to_target"]
    speedups = {"time_to_target": speedup, "throughput": speedup / efficiency, "statistical_efficiency": efficiency}
    return run.changed(summary={**run.summary, **{key: speedups[name] for name, key in SPEEDUPS.items()}})
