"""The ranked table as data: a table for each problem, a row for each pair of twins, a line for each twin.

Times are ranked among the real runs and among the simulated ones, never across the two clocks. A cell whose runs all
reached the target comes first, then a cell that reached it with some seeds, then a cell that missed it. A run that did
not hold its target counts as a miss. Steps that do different amounts of work are ranked by their work per second.
"""

import math
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from statistics import fmean

from harness.compare.grouping.cells import Cell, cells
from harness.compare.grouping.design import Design
from harness.compare.grouping.quantities import period, step_samples, value
from harness.compare.grouping.twins import Twins, twins
from harness.compare.ranking.autograd import add_caveat_on_autograd
from harness.compare.ranking.baselines import shared
from harness.compare.ranking.best_baseline import Baseline
from harness.compare.ranking.chosen_target import choose_target
from harness.compare.ranking.coverage import Nearest, nearest
from harness.compare.ranking.errors import SPEEDUP_NAMES, Error, causes, error, errors, predicted, undisturbed
from harness.compare.ranking.lines import EPOCH, RUN, SCRIPT_STEP, STEP, TARGET, RankedLine
from harness.compare.reading.run import ComparedRun
from harness.target import Target

PRIMITIVE = re.compile(r"primitives/(\w+)/(\d+)_bytes/sync_s_max")


@dataclass(frozen=True)
class Row:
    """The results of a pair of twins, or of a cell without a twin.

    Args:
        name: the algorithm, or the primitive.
        error: the simulator's error of the ranked time; None without a twin that has it. For a model of another
            machine, this and `errors` are mere differences.
        nearest: for a simulated cell without a twin, the nearest measured case.
    """

    name: str
    twins: Twins
    real: RankedLine | None
    simulated: RankedLine | None
    error: Error | None
    nearest: Nearest | None = None

    @property
    def lines(self) -> list[RankedLine]:
        """The lines that exist; the real one first."""
        return [line for line in (self.real, self.simulated) if line is not None]

    @property
    def first_line(self) -> RankedLine:
        """The real line, or the simulated one if the row has no real line."""
        return self.lines[0]

    @property
    def first_cell(self) -> Cell:
        """The real cell, or the simulated one if the row has no real cell."""
        return self.lines[0].cell

    @property
    def last_cell(self) -> Cell:
        """The simulated cell, or the real one if the row has no simulated cell."""
        return self.lines[-1].cell

    @cached_property
    def is_another_machine(self) -> bool:
        """Whether the simulated line models another machine than the real line had."""
        return self.twins.is_another_machine

    @property
    def alias(self) -> str:
        """The simulated twin's name for the algorithm, if it ran the same settings under another name; else ""."""
        first = self.lines[0].cell.algorithm
        last = self.lines[-1].cell.algorithm
        return last if last != first else ""

    @cached_property
    def errors(self) -> Mapping[str, Error]:
        """The simulator's errors in all quantities; empty for a primitive."""
        return {} if self.lines[0].is_primitive else errors(self.twins)

    @cached_property
    def causes(self) -> Mapping[str, float]:
        """The error of the time per epoch, by activity."""
        return causes(self.twins)


@dataclass(frozen=True, eq=False)
class RankingTable:
    """The rows of one problem, the fastest first; rows with a real line come before the others.

    Args:
        key: the key of `summary.json` with the time by which rows are ranked; "" for primitives.
        metrics: other keys of `summary.json` to show.
        all_rows: the rows of all tables of the comparison, which share their colours.
        baselines: the sequential settings that rows are compared with, at most one for each machine.
        unit: "samples" or "batches" if rows are ranked by how many of these they take per second; else "".
        overall_design: the design of the cells of `all_rows`.
    """

    problem: str
    key: str
    rows: Sequence[Row]
    metrics: Sequence[str] = ()
    all_rows: Sequence[Row] = ()
    baselines: Sequence[Baseline] = ()
    unit: str = ""
    overall_design: Design | None = field(default=None, kw_only=True, repr=False, compare=False)

    @cached_property
    def design(self) -> Design:
        """The methods and the conditions of the cells."""
        if self.overall_design and len(self.all_rows) == len(self.rows):
            return self.overall_design
        return Design([line.cell for line in self.lines])

    @cached_property
    def family(self) -> RankingTable | None:
        """The rows of all tables that differ from this one only in a setting of the problem or in the target's level.

        Only the first of these tables has a family, and stands for all in figures and conclusions over that setting.
        """
        rows = [row for row in self.all_rows if _identify_family(row) == _identify_family(self.rows[0])]
        has_other_tables = len(rows) > len(self.rows)
        return replace(self, rows=rows) if has_other_tables and rows[0] is self.rows[0] else None

    @property
    def runs(self) -> list[ComparedRun]:
        """The runs of all cells, with their speedups against the table's baselines."""
        return [run for line in self.lines for run in line.cell.runs]

    @property
    def first_run(self) -> ComparedRun:
        """The run that stands for all where only their common problem and target matter."""
        return self.rows[0].first_cell.first_run

    @property
    def target(self) -> Target:
        """The target of all rows; its `level` is None if they have none."""
        return self.first_run.target

    @property
    def had_no_target(self) -> bool:
        """Whether the runs have trained without a target, so that their final losses are shown."""
        return self.rows[0].first_line.had_no_target

    @property
    def period(self) -> str:
        """The unit of work by which throughput is timed: "epoch", or "step" for scripts."""
        return period(self.rows[0].first_cell)

    @cached_property
    def lines(self) -> list[RankedLine]:
        """One line for each cell, even if the cell has several twins."""
        return _list_lines(self.rows)

    @cached_property
    def checked_speedup(self) -> str:
        """The first key of `SPEEDUP_NAMES` in which a true twin has an error; "" if none has one."""
        for name in SPEEDUP_NAMES:
            if any(name in row.errors and not row.is_another_machine for row in self.rows):
                return name
        return ""

    def on(self, kind: str) -> list[RankedLine]:
        """Return the lines of one clock, "real" or "simulated", the fastest first."""
        lines = [line for line in self.lines if line.cell.kind == kind]
        return sorted(lines, key=lambda line: line.rank)


def tables(
    runs: Sequence[ComparedRun], metrics: Sequence[str] = (), *, chooses_targets: bool = True
) -> list[RankingTable]:
    """Rank runs in one table per problem. The tables also show `metrics`, which are keys of `summary.json`.

    The speedups in a table are recomputed against its `baselines`, whatever the runs' files say.

    Args:
        chooses_targets: whether a table without a target takes one (`chosen_target.py`), or is ranked by throughput.
    """
    runs_by_table: dict[tuple[str, str], list[ComparedRun]] = {}
    for run in runs:
        key = _choose_ranked_time(run)
        problem = run.problem if key else "communication"  # runs of communication primitives share one table
        runs_by_table.setdefault((problem, key), []).append(run)
    ranked = []
    all_rows: list[Row] = []
    for (problem, key), recorded in runs_by_table.items():
        table_runs = choose_target(recorded) if key == EPOCH and chooses_targets else recorded
        ranked.append(_rank_problem(problem, _choose_ranked_time(table_runs[0]), table_runs))  # EPOCH may now be TARGET
        if key:  # the table of primitives has the key "", and shares no colours and no design with the others
            all_rows += ranked[-1].rows
    design = Design([line.cell for line in _list_lines(all_rows)])
    for place, table in enumerate(ranked):
        ranked[place] = replace(table, metrics=metrics, all_rows=all_rows, overall_design=design if table.key else None)
    return ranked


def rank_against(ranked: Sequence[Cell], baselines: Sequence[Baseline]) -> RankingTable:
    """Rank one problem's cells by their time to the target. Their speedups must already be against `baselines`."""
    return RankingTable(ranked[0].problem, TARGET, _make_rows(ranked, TARGET, ""), baselines=baselines)


def _rank_problem(problem: str, key: str, runs: Sequence[ComparedRun]) -> RankingTable:
    """Return the table of one problem's runs. Those that train by epochs get shared baselines first."""
    baselines: Sequence[Baseline] = []
    unit = ""
    if key in (TARGET, EPOCH):
        runs, baselines = shared(runs)
        runs = add_caveat_on_autograd(runs)
    elif key in (STEP, SCRIPT_STEP):
        unit = _choose_unit_of_work(runs)
    return RankingTable(problem, key, _make_rows(cells(runs), key, unit), baselines=baselines, unit=unit)


def _list_lines(rows: Sequence[Row]) -> list[RankedLine]:
    lines = {}
    for row in rows:
        for line in row.lines:
            lines[id(line.cell)] = line
    return list(lines.values())


def _identify_family(row: Row) -> tuple:
    run = row.first_cell.first_run
    return run.problem_option, row.first_line.key, run.target.metric


def _choose_unit_of_work(runs: Sequence[ComparedRun]) -> str:
    """Return the unit in which the work of all these runs' steps is known: "samples", "batches" or "".

    One script with `--scaling weak` takes a batch for each rank, however many samples that is.
    """
    if all(step_samples(run.summary) for run in runs):
        return "samples"
    is_weak = all(run.config.get("script", {}).get("scaling") == "weak" for run in runs)
    is_one_script = all(run.config.get("algorithm") == runs[0].config.get("algorithm") for run in runs)
    do_workers_vary = len({run.num_workers for run in runs}) > 1
    if is_weak and is_one_script and do_workers_vary:
        return "batches"
    return ""


def _count_work(cell: Cell, unit: str) -> float:
    if unit == "samples":
        return fmean(step_samples(run.summary) or 0.0 for run in cell.runs)
    return cell.num_workers if unit == "batches" else 1.0  # each worker takes one batch per step


def _choose_ranked_time(run: ComparedRun) -> str:
    """Return the key of `summary.json` by which a run is ranked; "" if the run times communication primitives."""
    if any(key.startswith("primitives/") for key in run.summary):
        return ""
    if run.is_script:
        return SCRIPT_STEP if SCRIPT_STEP in run.summary else RUN
    if STEP in run.summary:
        return STEP
    return TARGET if "target/value" in run.summary else EPOCH


def _make_rows(ranked: Sequence[Cell], key: str, unit: str) -> list[Row]:
    """Return the ranked rows of one problem. A row without a real line gets the nearest measured case."""
    pairs = twins(ranked)
    if key:
        rows = [_make_row(pair, pair.cells[0].algorithm, key, unit) for pair in pairs]
    else:
        rows = list(_make_rows_of_primitives(pairs))
    measured = [(row.twins, row.error) for row in rows if row.error is not None and not row.is_another_machine]
    for place, row in enumerate(rows):
        if row.real is None:
            rows[place] = replace(row, nearest=nearest(row.first_cell, measured))
    return _rank_rows(rows) if key else rows


def _make_row(pair: Twins, name: str, key: str, unit: str = "") -> Row:
    lines = {cell.kind: RankedLine(cell, key, work=_count_work(cell, unit)) for cell in pair.cells}
    time_error = None
    if pair.real and pair.simulated and key != RUN:  # a real script's run time includes its imports
        time_error = error(undisturbed(pair.real), predicted(pair.simulated), partial(value, key=key))
    return Row(name, pair, lines.get("real"), lines.get("simulated"), time_error)


def _make_rows_of_primitives(pairs: Sequence[Twins]) -> Iterator[Row]:
    """Yield a row for each primitive and size, in the order of sizes."""
    keys: set[str] = set()
    for pair in pairs:
        for cell in pair.cells:
            keys.update(*(run.summary.keys() for run in cell.runs))
    matches = filter(None, map(PRIMITIVE.fullmatch, keys))
    for match in sorted(matches, key=lambda match: (match[1], int(match[2]))):  # by primitive, then by size
        primitive, size_bytes = match.groups()
        for pair in pairs:
            yield _make_row(pair, f"{primitive} {size_bytes} bytes", key=match[0])


def _rank_rows(rows: Sequence[Row]) -> list[Row]:
    """Return the rows with ranks on each clock. A cell that is in several rows has one rank."""
    ranked: dict[int, RankedLine] = {}
    counts: Counter[str] = Counter()
    for line in sorted(_list_lines(rows), key=_order_line):
        counts[line.cell.kind] += 1
        ranked[id(line.cell)] = replace(line, rank=counts[line.cell.kind])
    ranked_rows = []
    for row in rows:
        real = ranked.get(id(row.twins.real))  # None if the row has no real cell
        ranked_rows.append(replace(row, real=real, simulated=ranked.get(id(row.twins.simulated))))
    return sorted(ranked_rows, key=lambda row: (row.real is None, row.first_line.rank))


def _order_line(line: RankedLine) -> tuple:
    """Return a line's sort key: first a penalty for failed runs, then the time, or else the target's final metric."""
    # Misses and a blow-up add at most 1 each. So the 3 puts a line with an invalid time behind all valid ones.
    penalty = line.failed_share + (1 if line.cell.has_blown_up else 0) + (3 if line.is_invalid else 0)
    if line.time is not None and penalty < 1:  # the line is valid, nothing blew up, and some run held the target
        return penalty, line.time.value / line.work
    if line.missed_loss is None:
        return penalty, math.inf
    if line.cell.first_run.target.rises:
        return penalty, -line.missed_loss
    if line.had_no_target:  # many rows may miss the target that the table chose; if their losses agree, time decides
        return penalty, float(f"{line.missed_loss:.3g}"), line.missed_s or math.inf
    return penalty, line.missed_loss
