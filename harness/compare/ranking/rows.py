"""The ranked table as data: a table for each problem, a row for each pair of twins, a line for each twin.

Times are ranked among the real runs and among the simulated ones, never across the two clocks. A cell whose runs all
reached the target comes first, then a cell that reached it with some seeds, then a cell that missed it. A run that did
not hold its target counts as a miss. Steps that do different amounts of work are ranked by their work per second.
"""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from statistics import fmean

from harness.compare.grouping.cells import Cell, cells
from harness.compare.grouping.quantities import period, step_samples, value
from harness.compare.grouping.twins import Twins, twins
from harness.compare.ranking.baselines import Baseline, shared
from harness.compare.ranking.coverage import Nearest, nearest
from harness.compare.ranking.errors import Error, causes, error, errors, predicted, undisturbed
from harness.compare.ranking.lines import EPOCH, RUN, SCRIPT_STEP, STEP, TARGET, Line
from harness.compare.reading.runs import Run
from harness.compare.reading.targets import with_uncertainty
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
    real: Line | None
    simulated: Line | None
    error: Error | None
    nearest: Nearest | None = None

    @property
    def lines(self) -> list[Line]:
        """The lines that exist; the real one first."""
        return [line for line in (self.real, self.simulated) if line is not None]

    @property
    def first_line(self) -> Line:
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


@dataclass(frozen=True)
class Table:
    """The rows of one problem, the fastest first; rows with a real line come before the others.

    Args:
        key: the key of `summary.json` with the time by which rows are ranked; "" for primitives.
        metrics: other keys of `summary.json` to show.
        all_rows: the rows of all tables of the comparison, which share their colours.
        baselines: the sequential settings that rows are compared with, at most one for each clock.
        unit: "samples" or "batches" if rows are ranked by how many of these they take per second; else "".
    """

    problem: str
    key: str
    rows: Sequence[Row]
    metrics: Sequence[str] = ()
    all_rows: Sequence[Row] = ()
    baselines: Sequence[Baseline] = ()
    unit: str = ""

    @property
    def first_run(self) -> Run:
        """The run that stands for all where only their common problem and target matter."""
        return self.rows[0].first_cell.first_run

    @property
    def target(self) -> Target:
        """The target of all rows; its `level` is None if they have none."""
        return self.rows[0].lines[0].cell.first_run.target

    @property
    def period(self) -> str:
        """The unit of work by which throughput is timed: "epoch", or "step" for scripts."""
        return period(self.rows[0].lines[0].cell)

    @property
    def lines(self) -> list[Line]:
        """One line for each cell, even if the cell has several twins."""
        return list({id(line.cell): line for row in self.rows for line in row.lines}.values())

    def on(self, kind: str) -> list[Line]:
        """Return the lines of one clock, "real" or "simulated", the fastest first."""
        return sorted((line for line in self.lines if line.cell.kind == kind), key=lambda line: line.rank)


def tables(runs: Sequence[Run], metrics: Sequence[str] = ()) -> list[Table]:
    """Rank runs in one table per problem. The tables also show `metrics`, which are keys of `summary.json`.

    The speedups in a table are recomputed against its `baselines`, whatever the runs' files say.
    """
    found: dict[tuple[str, str], list[Run]] = {}
    for run in runs:
        key = _ranked_by(run)
        found.setdefault((run.problem if key else "communication", key), []).append(with_uncertainty(run))
    ranked = [_table(problem, key, each) for (problem, key), each in found.items()]
    all_rows = [row for table in ranked if table.key for row in table.rows]
    return [replace(table, metrics=metrics, all_rows=all_rows) for table in ranked]


def _table(problem: str, key: str, runs: Sequence[Run]) -> Table:
    runs, baselines = shared(runs) if key in (TARGET, EPOCH) else (runs, [])
    unit = _unit(runs) if key in (STEP, SCRIPT_STEP) else ""
    return Table(problem, key, _rows(twins(cells(runs)), key, unit), baselines=baselines, unit=unit)


def rank_against(runs: Sequence[Run], baselines: Sequence[Baseline]) -> Table:
    """Rank one problem's runs by their time to the target. Their speedups must already be against `baselines`."""
    return Table(runs[0].problem, TARGET, _rows(twins(cells(runs)), TARGET, ""), baselines=baselines)


def _unit(runs: Sequence[Run]) -> str:
    """Return the unit in which the work of all these runs' steps is known: "samples", "batches" or "".

    One script with `--scaling weak` takes a batch for each rank, however many samples that is.
    """
    if all(step_samples(run.summary) for run in runs):
        return "samples"
    configs = [run.config for run in runs]
    is_weak = all(config.get("script", {}).get("scaling") == "weak" for config in configs)
    is_one_script = all(config.get("algorithm") == configs[0].get("algorithm") for config in configs)
    return "batches" if is_weak and is_one_script and len({run.num_workers for run in runs}) > 1 else ""


def _work(cell: Cell, unit: str) -> float:
    if unit == "samples":
        return fmean(step_samples(run.summary) or 0.0 for run in cell.runs)
    return cell.num_workers if unit else 1.0


def _ranked_by(run: Run) -> str:
    if any(key.startswith("primitives/") for key in run.summary):
        return ""
    if run.is_script:
        return SCRIPT_STEP if SCRIPT_STEP in run.summary else RUN
    if STEP in run.summary:
        return STEP
    return TARGET if "target/value" in run.summary else EPOCH


def _rows(pairs: Sequence[Twins], key: str, unit: str) -> list[Row]:
    rows = [_row(pair, pair.cells[0].algorithm, key, unit) for pair in pairs] if key else [*_primitives(pairs)]
    measured = [(row.twins, row.error) for row in rows if row.error is not None and not row.is_another_machine]
    rows = [row if row.real else replace(row, nearest=nearest(row.twins.cells[0], measured)) for row in rows]
    return _ranked(rows) if key else rows


def _row(pair: Twins, name: str, key: str, unit: str = "") -> Row:
    real, simulated = (
        Line(cell, key, work=_work(cell, unit)) if cell else None for cell in (pair.real, pair.simulated)
    )
    measure = partial(value, key=key)
    both = error(undisturbed(pair.real), predicted(pair.simulated), measure) if pair.real and pair.simulated else None
    return Row(name, pair, real, simulated, None if key == RUN else both)  # a real script's time includes its imports


def _primitives(pairs: Sequence[Twins]) -> Iterator[Row]:
    """Yield a row for each primitive and size, in the order of sizes."""
    keys = {
        key: match
        for pair in pairs
        for cell in pair.cells
        for run in cell.runs
        for key in run.summary
        if (match := PRIMITIVE.fullmatch(key))
    }
    for key, match in sorted(keys.items(), key=lambda each: (each[1][1], int(each[1][2]))):
        yield from (_row(pair, f"{match[1]} {match[2]} bytes", key) for pair in pairs)


def _ranked(rows: Sequence[Row]) -> list[Row]:
    ranks = _ranks([row.real for row in rows]) | _ranks([row.simulated for row in rows])

    def ranked(line: Line | None) -> Line | None:
        return replace(line, rank=ranks[id(line.cell)]) if line else None

    rows = [replace(row, real=ranked(row.real), simulated=ranked(row.simulated)) for row in rows]
    return sorted(rows, key=lambda row: (row.real is None, row.first_line.rank))


def _ranks(lines: Sequence[Line | None]) -> dict[int, int]:
    """Return the rank of each cell on one clock, keyed by identity, since a cell may be in several rows."""
    cells = dict.fromkeys(id(line.cell) for line in sorted(filter(None, lines), key=_order))
    return {cell: rank for rank, cell in enumerate(cells, start=1)}


def _order(line: Line) -> tuple:
    """Return a line's sort key: first how many seeds held the target, then the time or the target's metric."""
    missed = line.failed_share + line.cell.has_blown_up  # a cell that blew up comes after all others
    if line.time is not None and missed < 1:
        return missed, line.time.value / line.work
    if line.missed_loss is None:
        return missed, math.inf
    return missed, -line.missed_loss if line.cell.first_run.target.rises else line.missed_loss
