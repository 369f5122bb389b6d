"""The name and the colour of each cell of a table, which are the same in all figures.

An algorithm has one colour, whatever its settings and machine. The algorithm's fastest row has the full colour, slower
ones are paler, and twins look alike. Each algorithm, with its settings and machine, also has marks of its own shape, so
that a figure can be printed in grey. Real runs are solid lines and filled marks, simulated ones dashed lines and hollow
marks. No colour is used for two algorithms in a comparison, the baseline is black, and whatever else is grey.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from colorsys import hls_to_rgb
from dataclasses import dataclass
from typing import Any, Literal

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.machines import ANOTHER
from harness.compare.plots.lines import Line
from harness.compare.plots.style import BLUE, GREEN, GREY, ORANGE, PURPLE, RED, Axis, pale
from harness.compare.ranking import lines as results
from harness.compare.ranking.rows import Row, Table
from harness.compare.reading.labels import shorten_labels

# Sky blue is left out, since it looks like a pale shade of blue.
PALETTE = BLUE, ORANGE, GREEN, RED, PURPLE, "#442299", "#99992B", "#881144", "#00BBCC", "#664411"
SHAPES = ("circle", "square", "triangle-up", "diamond", "triangle-down", "cross", "star", "x", "pentagon", "hourglass")
COMPUTING = "#333333"
COMMUNICATING = "#8C8C8C"
WAITING = "#C4C4C4"
OTHER = "#E8E8E8"
LOADING = "#5F5F5F"
PALEST = 0.78  # the largest fraction of white in a shade of a colour


@dataclass(frozen=True)
class Look:
    """How figures show one line of the table: its name, colour, stroke and marks.

    Args:
        row: the table row that the line belongs to.
        line: the table line with the cell's results.
        pair: the name without the clock and the number of workers, such as "hogwild".
        series: the name without the number of workers, such as "hogwild, simulated".
        name: the name of this cell alone, such as "hogwild, 2 workers, simulated".
        colour: the colour of the algorithm.
        shade: the colour of this cell, in figures that distinguish numbers of workers.
        tint: the colour of the pair, in figures that join numbers of workers; by default `colour`.
        symbol: the shape of the pair's marks.
    """

    row: Row
    line: results.Line
    pair: str
    series: str
    name: str
    colour: str
    shade: str
    tint: str = ""
    symbol: str = "circle"

    def __post_init__(self) -> None:
        object.__setattr__(self, "tint", self.tint or self.colour)

    @property
    def cell(self) -> Cell:
        """The cell that this look belongs to."""
        return self.line.cell

    @property
    def stroke(self) -> Literal["solid", "dash"]:
        """The stroke of the cell's lines."""
        return "solid" if self.cell.kind == "real" else "dash"

    @property
    def marks(self) -> Literal["filled", "hollow"]:
        """The style of the cell's points."""
        return "filled" if self.cell.kind == "real" else "hollow"

    @property
    def style(self) -> dict[str, Any]:
        """The fields of a `Line` that show the cell's pair and clock, apart from the colour."""
        return {"stroke": self.stroke, "marks": self.marks, "symbol": self.symbol}

    @property
    def is_another_machine(self) -> bool:
        """Whether the cell is simulated, on a model of another machine than its real partner had."""
        return self.line is self.row.simulated and self.row.is_another_machine


def looks(table: Table) -> list[Look]:
    """Return the `Look` of each cell in table order. A cell with several twins appears once."""
    found: dict[int, Look] = {}
    for look in _looks(table):
        found.setdefault(id(look.cell), look)
    return list(found.values())


def twins(table: Table) -> list[Look]:
    """Return the `Look` of each simulated cell that has a real twin, once for each such twin."""
    return [look for look in _looks(table) if look.row.real and look.line is look.row.simulated]


def _looks(table: Table) -> list[Look]:
    of_row = colours(table)
    cells = [line.cell for line in table.lines]
    own = [of_row[id(row)] for row in table.rows]
    tints = paler(own, _pairs(table.rows))
    shades = paler(own, range(len(own)))
    order = {pair: place for place, pair in enumerate(dict.fromkeys(_pairs(table.rows)))}
    symbols = [SHAPES[order[pair] % len(SHAPES)] for pair in _pairs(table.rows)]
    names = _name_cells(cells, {row.last_cell.hardware for row in table.rows if row.is_another_machine})
    return [
        Look(row, line, *names[id(line.cell)], colour, shade, tint, symbol)
        for row, colour, shade, tint, symbol in zip(table.rows, own, shades, tints, symbols, strict=True)
        for line in row.lines
    ]


def paler(colours: Sequence[str], keys: Iterable[Hashable]) -> list[str]:
    """Return the colours, each made paler for every different key that has used the same colour before.

    >>> paler(["#000000", "#000000", "#0072B2", "#000000"], "abca")
    ['#000000', '#505050', '#0072B2', '#000000']
    """
    known: dict[str, dict[Hashable, int]] = {colour: {} for colour in colours}
    places = [known[colour].setdefault(key, len(known[colour])) for colour, key in zip(colours, keys, strict=True)]
    whites = (PALEST * (1 - 0.6**place) for place in places)
    return [pale(colour, white) if white else colour for colour, white in zip(colours, whites, strict=True)]


def _name_cells(cells: Sequence[Cell], others: set[str]) -> dict[int, tuple[str, str, str]]:
    """Return each look's `pair`, `series` and `name` by its cell's id, with only the parts that tell cells apart.

    Args:
        others: the simulated machines that are not those of their real partners.
    """
    labels = shorten_labels(cell.algorithm for cell in cells)
    num_kinds = len({cell.kind for cell in cells})
    has_workers = len({cell.num_workers for cell in cells}) > 1
    has_machines = len({(cell.kind, cell.hardware) for cell in cells}) > num_kinds
    found = {}
    for cell in cells:
        name = labels[cell.algorithm] + (f" on {cell.hardware}" if has_machines else "")
        workers = f", {counted(cell.num_workers)}" if has_workers else ""
        kind = f", {cell.kind}" if num_kinds > 1 and not has_machines else ""
        kind += f" ({ANOTHER})" if cell.hardware in others else ""
        found[id(cell)] = name, f"{name}{kind}", f"{name}{workers}{kind}" + " (disturbed)" * cell.is_disturbed
    return found


def legend_keys(found: Sequence[Look], by_workers: bool = False) -> list[Line]:
    """Return a short legend: an entry for each pair, whatever its clock, and one for each clock.

    With one clock there is no such entry, since the lines' own names are as short.
    A cell's line must be in the group `legend_group(look, found, by_workers)`.

    Args:
        by_workers: whether each number of workers has an entry of its own.
    """
    clocks = {_clock_name(look): look.style | {"symbol": "circle"} for look in found}
    if len(clocks) < 2:
        return []
    keys: dict[str, Line] = {}
    pairs = [look.pair for look in found]
    for look in sorted(found, key=lambda look: (pairs.index(look.pair), look.cell.num_workers, look.cell.kind)):
        name = legend_group(look, found, by_workers)
        keys.setdefault(name, Line((), (), name, look.shade if by_workers else look.tint, group=name, **look.style))
    return [*keys.values(), *(Line((), (), name, GREY, **clocks[name]) for name in sorted(clocks))]


def legend_group(look: Look, found: Sequence[Look], by_workers: bool = False) -> str:
    """Return the name of the entry of `legend_keys` that stands for a cell."""
    if len({_clock_name(each) for each in found}) < 2:
        return look.name if by_workers else look.series
    differ = by_workers and any(each.cell.num_workers != look.cell.num_workers for each in found)
    return f"{look.pair}, {counted(look.cell.num_workers)}" if differ else look.pair


def _clock_name(look: Look) -> str:
    if look.is_another_machine:
        return f"{look.cell.first_run.manifest['tags'][1]} ({ANOTHER})"
    return look.cell.kind


def colours(table: Table) -> dict[int, str]:
    """Return the colour of each row of a table and of the other tables of its comparison, by the row's id."""
    numbers: dict[str, int] = {}
    options = {id(row): row.last_cell.option for row in table.all_rows or table.rows}
    return {row: _colour(numbers.setdefault(option, len(numbers))) for row, option in options.items()}


def _pairs(rows: Sequence[Row]) -> list[tuple[str, str]]:
    """Return each row's algorithm and machine. A real machine takes the name of its simulated twin from any row."""
    twin = {row.real.cell.hardware: row.simulated.cell.hardware for row in rows[::-1] if row.real and row.simulated}
    machines = (row.last_cell.hardware for row in rows)
    return [(row.alias or row.name, twin.get(each, each)) for row, each in zip(rows, machines, strict=True)]


def _colour(number: int) -> str:
    """Return a colour of the palette or, once it is exhausted, hues that are a golden angle apart."""
    if number < len(PALETTE):
        return PALETTE[number]
    levels = hls_to_rgb(number * 0.381966 % 1, 0.3 + 0.1 * (number % 3), 0.7)
    return "#" + bytes(round(255 * level) for level in levels).hex()


def series(found: Sequence[Look]) -> list[list[Look]]:
    """Group cells that differ only in the number of workers, the fewest workers first."""
    groups: dict[str, list[Look]] = {}
    for look in sorted(found, key=lambda look: look.cell.num_workers):
        groups.setdefault(look.series, []).append(look)
    return [groups[name] for name in dict.fromkeys(look.series for look in found)]


def with_speedup(found: Sequence[Look], name: str) -> list[Look]:
    """Return the cells that have this speedup; speedups to the target need every seed to have reached it."""
    known = [look for look in found if name in look.line.speedups]
    return [look for look in known if name == "throughput" or look.line.reach.reached]


def foremost(found: Sequence[Look], most: int) -> list[Look]:
    """Return up to `most` cells: the winners, then the fastest of every series, then the second of each, and so on.

    Algorithms take turns, so that one with many settings does not hide the others.
    """
    seen: Counter[Hashable] = Counter()
    places = []
    for look in found:
        algorithm = look.colour, look.cell.kind
        places.append((-1, 0) if look.line.rank == 1 else (seen[look.series], seen[algorithm]))
        seen.update((look.series, algorithm))
    order = sorted(range(len(found)), key=places.__getitem__)
    return [found[place] for place in order[:most]]


def counted(num_workers: int) -> str:
    """Return a number of workers in words, such as "1 worker"."""
    return f"{num_workers} worker{'s' if num_workers > 1 else ''}"


def workers_axis(found: Sequence[Look], beyond: bool = False) -> Axis:
    """Return an axis with the cells' numbers of workers; with `beyond`, it extends to twice as many."""
    counts = sorted({look.cell.num_workers for look in found})
    return Axis("workers", log=True, ticks=[*counts, *([2 * counts[-1]] if beyond else [])])


def clock(found: Sequence[Look], unit: str) -> str:
    """Return the label of a time unit for an axis, which states for which cells the time is virtual.

    >>> clock([], "ms")
    'ms'
    """
    kinds = {look.cell.clock for look in found}
    if kinds == {"virtual"}:
        return f"virtual {unit}"
    return f"{unit}; simulated: virtual {unit}" if "virtual" in kinds else unit
