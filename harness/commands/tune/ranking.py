"""Presents a tuning's runs with fresh seeds to `harness.compare` as a sweep, so that it ranks and judges them."""

from collections.abc import Sequence
from pathlib import Path

from harness.commands.tune.study import BestRow
from harness.compare.grouping.cells import Cell
from harness.compare.ranking.baselines import against
from harness.compare.ranking.best_baseline import TUNED, Baseline
from harness.compare.ranking.rows import RankingTable, rank_against
from harness.compare.ranking.unnamed import TUNED_SETTINGS
from harness.compare.reading.roles import assign_roles
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import read_run, with_readable_rows
from harness.compare.reading.settings import WORKERS
from harness.terminal.speedup import RATE_SOURCE


def read_final_runs(winner: BestRow) -> list[ComparedRun]:
    """Read a row's runs, relabelled as jobs of one sweep over seeds, workers and the settings that the user has varied.

    The labels omit the tuned settings, which differ between numbers of workers and would split a figure's line.
    """
    loaded = (read_run(Path(final.record)) for final in winner.runs.values() if final.record)
    runs, _ = with_readable_rows([run for run in loaded if isinstance(run, ComparedRun)])
    # These overrides tell the row from the others of its problem, which the title of their table names.
    varied = [word for word in winner.row.varied if not word.startswith(("problem", "target", "weights."))]
    settings = [word.partition("=") for word in varied]  # such as ("algorithm.period", "=", "8")
    label = ",".join(f"{key.rpartition('.')[2]}={value}" for key, _, value in settings)  # such as "period=8"
    swept_values = {key.lstrip("+"): value for key, _, value in settings}
    relabelled = []
    for run in runs:
        manifest = {**run.manifest, "group": "tuning", "name": run.id}
        manifest["varied"] = swept_values | {WORKERS: run.num_workers, "seed": run.seed}
        manifest[TUNED_SETTINGS] = [key for key, _ in winner.settings]
        summary = {
            **run.summary,
            RATE_SOURCE: "search",
        }  # the run has got its rate as if it were typed
        relabelled.append(run.changed(manifest=manifest, summary=summary, varied={"algorithm": label}))
    return relabelled


def rank_runs(
    runs_by_row: Sequence[Sequence[ComparedRun]], baseline_runs: Sequence[ComparedRun]
) -> RankingTable | None:
    """Return the table of one clock's rows, with their speedups against the tuned baseline; None without any run."""
    cells = [Cell(runs) for runs in runs_by_row if runs]
    if not baseline_runs:
        return _rank_cells(cells, baselines=[])
    baseline = Baseline(Cell(baseline_runs), tried=1, is_tuned=True)
    return _rank_cells([_compare_cell(cell, baseline) for cell in cells], [baseline])


def join_clocks(tables: Sequence[RankingTable]) -> RankingTable | None:
    """Return one table with the rows and the baselines of a problem's tables on each clock; None without any."""
    cells = []
    baselines: list[Baseline] = []
    for table in tables:
        cells += [line.cell for line in table.lines]
        baselines += table.baselines
    return _rank_cells(cells, baselines)


def _compare_cell(cell: Cell, baseline: Baseline) -> Cell:
    """Compare each run with one of the baseline. A row that has retreated to a lower rate has other seeds than it."""
    seeds = baseline.pair_seeds(cell.runs)
    compared = [against(run, baseline.of_seed(seeds[run.seed])) for run in cell.runs]
    return Cell([run.changed(summary={**run.summary, TUNED: True}) for run in compared])


def _rank_cells(cells: Sequence[Cell], baselines: Sequence[Baseline]) -> RankingTable | None:
    """Rank cells, whose runs get roles by which the seeds of a row are averaged, even if its data follow the seed.

    Each value of a swept setting is tuned in a row of its own, even if it is a seed, as `algorithm.mixing.seed` is.
    """
    if not cells:
        return None
    runs = [run for cell in cells for run in cell.runs]
    swept: set[str] = set()
    for run in runs:
        swept.update(run.manifest["varied"])
    roles = {name: role for name, role in assign_roles(runs)[0].roles.items() if name not in swept}
    with_roles = []
    for cell in cells:
        with_roles.append(Cell([run.changed(roles=roles) for run in cell.runs]))
    return rank_against(with_roles, baselines)
