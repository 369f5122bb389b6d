"""The name and the colour of each cell of a table, which are the same in all figures.

An algorithm has the same colour in every report. Its variants get shades of that colour and marks of different shapes,
in the order of their settings and never of their ranks. Twins look alike, but beside real runs, simulated ones have
dashed lines and hollow marks. The baseline is black, and whatever else is grey.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Literal

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.design import Design, count_workers, order_value
from harness.compare.grouping.machines import ANOTHER
from harness.compare.plots.lines import Line
from harness.compare.plots.style import GREY, PlotAxis
from harness.compare.ranking.lines import RankedLine
from harness.compare.ranking.rows import RankingTable, Row
from harness.compare.reading.labels import drop_settings, shorten_labels
from harness.compare.reading.options import spell_label
from harness.compare.reading.settings import HOSTS
from harness.compare.text.partners import name_algorithm
from harness.records.colours import shade_variants

SHAPES = ("circle", "square", "triangle-up", "diamond", "triangle-down", "cross", "star", "x", "pentagon", "hourglass")
COMPUTING = "#333333"
COMMUNICATING = "#8C8C8C"
WAITING = "#C4C4C4"
OTHER = "#E8E8E8"
LOADING = "#5F5F5F"


@dataclass(frozen=True)
class Look:
    """How figures show one line of the table: its name, colour, stroke and marks.

    Args:
        row: the table row that the line belongs to.
        line: the table line with the cell's results.
        pair: the name without the clock and the number of workers, such as "hogwild".
        series: the name without the number of workers, such as "hogwild, simulated".
        name: the name of this cell alone, such as "hogwild, 2 workers, simulated".
        colour: the colour of the method.
        shade: the colour of this cell, in figures that distinguish numbers of workers.
        tint: the colour of the pair, in figures that join numbers of workers; by default `colour`.
        symbol: the shape of the pair's marks.
        is_beside_real: whether the table has real runs, from which simulated ones must be told apart.
    """

    row: Row
    line: RankedLine
    pair: str
    series: str
    name: str
    colour: str
    shade: str
    tint: str = ""
    symbol: str = "circle"
    is_beside_real: bool = field(default=True, kw_only=True)

    def __post_init__(self) -> None:
        object.__setattr__(self, "tint", self.tint or self.colour)

    @property
    def cell(self) -> Cell:
        """The cell that this look belongs to."""
        return self.line.cell

    @property
    def stroke(self) -> Literal["solid", "dash"]:
        """The stroke of the cell's lines."""
        return "dash" if self.is_beside_real and self.cell.kind != "real" else "solid"

    @property
    def marks(self) -> Literal["filled", "hollow"]:
        """The style of the cell's points."""
        return "hollow" if self.stroke == "dash" else "filled"

    @property
    def style(self) -> dict[str, Any]:
        """The fields of a `Line` that show the cell's pair and clock, apart from the colour."""
        return {"stroke": self.stroke, "marks": self.marks, "symbol": self.symbol}

    @property
    def is_another_machine(self) -> bool:
        """Whether the cell is simulated, on a model of another machine than its real partner had."""
        return self.line is self.row.simulated and self.row.is_another_machine


def looks(table: RankingTable) -> list[Look]:
    """Return the `Look` of each cell in table order. A cell with several twins appears once."""
    by_cell: dict[int, Look] = {}
    for look in _list_looks(table):
        by_cell.setdefault(id(look.cell), look)
    return list(by_cell.values())


def twins(table: RankingTable) -> list[Look]:
    """Return the `Look` of each simulated cell that has a real twin, once for each such twin."""
    return [look for look in _list_looks(table) if look.row.real and look.line is look.row.simulated]


@lru_cache(2)  # every figure of a table, or of its family, asks for them
def _list_looks(table: RankingTable) -> list[Look]:
    """Return a `Look` for each line of each row, so that a cell with several twins has several."""
    colour_by_row = colours(table)
    rows = sorted(table.rows, key=lambda row: order_by_settings(row.last_cell, table.design))
    pair_by_row = dict(zip(map(id, rows), _identify_pairs(rows), strict=True))
    pairs = list(dict.fromkeys(pair_by_row.values()))
    tints = shade_variants([(row.last_cell.option, pair_by_row[id(row)]) for row in rows])
    shades = shade_variants([(row.last_cell.option, id(row)) for row in rows])
    names = _name_cells(table)
    has_real = any(row.real for row in table.rows)
    all_looks = []
    for row in table.rows:
        pair = pair_by_row[id(row)]
        appearance = colour_by_row[id(row)], shades[id(row)], tints[pair], choose_shape(pairs.index(pair))
        for line in row.lines:
            all_looks.append(Look(row, line, *names[id(line.cell)], *appearance, is_beside_real=has_real))
    return all_looks


def order_by_settings(cell: Cell, design: Design) -> list[tuple]:
    """Return a key that sorts cells by their algorithm, and then by the values of their varied settings."""
    return [order_value(value) for value in (cell.option, *design.get_values(cell, design.factors).values())]


def _name_cells(table: RankingTable) -> dict[int, tuple[str, str, str]]:
    """Return each look's `pair`, `series` and `name` by its cell's id, with only the parts that tell cells apart."""
    cells = [line.cell for line in table.lines]
    other_machines = {row.last_cell.hardware for row in table.rows if row.is_another_machine}
    labels = shorten_labels(map(name_algorithm, cells))
    num_kinds = len({cell.kind for cell in cells})
    has_workers = len({cell.num_workers for cell in cells}) > 1
    machines = _label_machines(cells)
    has_machines = len({(cell.kind, machines[id(cell)]) for cell in cells}) > num_kinds
    is_one_machine = len({cell.machine for cell in cells}) == 1
    names = {}
    for cell in cells:
        pair = labels[name_algorithm(cell)]
        hardware = spell_label(machines[id(cell)], cell.first_run)
        if has_machines and is_one_machine and hardware != cell.machine:
            pair += f", {hardware.removeprefix(cell.machine)[1:-1]}"
        elif has_machines:
            pair += f" on {hardware}"
        kind = f", {cell.kind}" if num_kinds > 1 and not has_machines else ""
        if cell.hardware in other_machines:
            kind += f" ({ANOTHER})"
        name = f"{pair}, {counted(cell.num_workers)}{kind}" if has_workers else pair + kind
        if cell.is_disturbed:
            name += " (disturbed)"
        names[id(cell)] = pair, pair + kind, name
    return names


def _label_machines(cells: Sequence[Cell]) -> dict[int, str]:
    """Return each cell's hardware by its id, without `hosts=` if the workers decide it, so that one line joins all."""
    hosts_by_point: dict[tuple, set[int | None]] = {}
    for cell in cells:
        point = cell.machine, cell.num_workers
        hosts_by_point.setdefault(point, set()).add(cell.first_run.settings.get(HOSTS))
    has_choice = any(len(hosts) > 1 for hosts in hosts_by_point.values())
    labels = {}
    for cell in cells:
        num_hosts = cell.first_run.settings.get(HOSTS)
        labels[id(cell)] = drop_settings(cell.hardware, [] if has_choice or not num_hosts else [f"hosts={num_hosts}"])
    return labels


def legend_keys(shown: Sequence[Look], by_workers: bool = False) -> list[Line]:
    """Return a short legend: an entry for each `Look.pair`, whatever its clock, and one for each clock.

    With one clock the result is empty, since the lines' own names are as short.
    A cell's line must be in the group `legend_group(look, shown, by_workers)`.

    Args:
        by_workers: whether each number of workers has an entry of its own.
    """
    clock_keys = list_clock_keys(shown)
    if not clock_keys:
        return []
    keys: dict[str, Line] = {}
    pairs = [look.pair for look in shown]
    for look in sorted(shown, key=lambda look: (pairs.index(look.pair), look.cell.num_workers, look.cell.kind)):
        name = legend_group(look, shown, by_workers)
        keys.setdefault(name, Line((), (), name, look.shade if by_workers else look.tint, group=name, **look.style))
    return [*keys.values(), *clock_keys]


def list_clock_keys(shown: Sequence[Look]) -> list[Line]:
    """Return an entry of the legend for each clock; nothing if there is only one."""
    styles: dict[str, dict[str, Any]] = {_name_clock(look): look.style | {"symbol": "circle"} for look in shown}
    if len(styles) < 2:
        return []
    return [Line((), (), name, GREY, **styles[name]) for name in sorted(styles)]


def legend_group(look: Look, shown: Sequence[Look], by_workers: bool = False) -> str:
    """Return the name of the entry of `legend_keys` that stands for a cell."""
    if len(set(map(_name_clock, shown))) < 2:
        return look.name if by_workers else look.series
    if by_workers and any(other.cell.num_workers != look.cell.num_workers for other in shown):
        return f"{look.pair}, {counted(look.cell.num_workers)}"
    return look.pair


def _name_clock(look: Look) -> str:
    if look.is_another_machine:
        return f"{look.cell.machine} ({ANOTHER})"
    return look.cell.kind


def colours(table: RankingTable) -> dict[int, str]:
    """Return the colour of the method of each row of a table and of the other tables, by the row's id."""
    design = table.overall_design or table.design
    rows = table.all_rows if table.overall_design else table.rows
    cells = sorted((row.last_cell for row in rows), key=lambda cell: order_by_settings(cell, design))
    by_method = shade_variants([(cell.option, design.identify_method(cell)) for cell in cells])
    return {id(row): by_method[design.identify_method(row.last_cell)] for row in rows}


def _identify_pairs(rows: Sequence[Row]) -> list[tuple[str, str]]:
    """Return each row's algorithm and machine. A real machine takes the name of its simulated twin from any row."""
    machines = _label_machines([line.cell for row in rows for line in row.lines])
    twin_machines: dict[str, str] = {}
    for row in rows:
        if row.real and row.simulated:
            twin_machines.setdefault(machines[id(row.first_cell)], machines[id(row.last_cell)])
    pairs = []
    for row in rows:
        hardware = machines[id(row.last_cell)]
        pairs.append((row.alias or row.name, twin_machines.get(hardware, hardware)))
    return pairs


def choose_shape(number: int) -> str:
    """Return one of `SHAPES`, which repeat."""
    return SHAPES[number % len(SHAPES)]


def series(found: Sequence[Look]) -> list[list[Look]]:
    """Group cells that differ only in the number of workers, the fewest workers first."""
    groups: dict[str, list[Look]] = {}
    for look in found:
        groups.setdefault(look.series, []).append(look)
    for group in groups.values():
        group.sort(key=lambda look: look.cell.num_workers)
    return list(groups.values())


def with_speedup(found: Sequence[Look], name: str) -> list[Look]:
    """Return the cells that have this speedup; speedups to the target need every seed to have reached it."""
    with_value = [look for look in found if name in look.line.speedups]
    if name == "throughput":
        return with_value
    return [look for look in with_value if look.line.reach.reached]


def foremost(found: Sequence[Look], most: int) -> list[Look]:
    """Return up to `most` cells: the winners, then the fastest of every series, then the second of each, and so on.

    Algorithms take turns, so that one with many settings does not hide the others.
    """
    num_earlier: Counter[Hashable] = Counter()  # the cells so far of each series, and of each algorithm on each clock
    priorities = []
    for look in found:
        algorithm = look.cell.option, look.cell.kind
        priorities.append((-1, 0) if look.line.rank == 1 else (num_earlier[look.series], num_earlier[algorithm]))
        num_earlier.update((look.series, algorithm))
    order = sorted(range(len(found)), key=priorities.__getitem__)
    return [found[place] for place in order[:most]]


def counted(num_workers: int) -> str:
    """Return a number of workers in words, such as "1 worker"."""
    return count_workers(num_workers)


def workers_axis(found: Sequence[Look], beyond: bool = False) -> PlotAxis:
    """Return an axis with the cells' numbers of workers; with `beyond`, it extends to twice as many."""
    counts = sorted({look.cell.num_workers for look in found})
    if beyond:
        counts.append(2 * counts[-1])
    return PlotAxis("workers", log=True, ticks=counts)


def clock(found: Sequence[Look], unit: str) -> str:
    """Return the label of a time unit for an axis, which states for which cells the time is virtual.

    >>> clock([], "ms")
    'ms'
    """
    kinds = {look.cell.clock for look in found}
    if kinds == {"virtual"}:
        return f"virtual {unit}"
    return f"{unit}; simulated: virtual {unit}" if "virtual" in kinds else unit
