"""Arranges the cells of a table along the number that a sweep varies. Figures and conclusions both start from this.

    algorithm.period          1     4     16        a `Sweep` has one such setting
    local_sgd, 2 workers      o-----o-----o         a `Series` has the cells that differ only in it
    local_sgd, 4 workers      o-----o-----o
    all_reduce, 4 workers     -------------         an algorithm without the setting has one cell for all its values

A setting that follows the swept one, such as a learning rate that scales with the workers, does not split a series.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

from harness.compare.grouping.cells import Cell
from harness.compare.ranking.lines import Line
from harness.compare.ranking.rows import Row, Table
from harness.compare.reading.labels import differing, labelled
from harness.compare.reading.settings import COLUMNS, UNSET, extent, list_settings, settings

WORKERS = "hardware.num_workers"
RATE = "algorithm.learning_rate"
BATCH = "algorithm.batch_size"
NAMED = ("algorithm", "hardware", "seed")  # these are no settings of a cell: it has their option, and all seeds
_Item = TypeVar("_Item")


@dataclass(frozen=True, eq=False)
class Point:
    """One cell of a table."""

    row: Row
    line: Line

    @property
    def manifest(self) -> Mapping[str, Any]:
        """The manifest of the cell's first run."""
        return self.line.cell.first_run.manifest

    @cached_property
    def settings(self) -> Mapping[str, Any]:
        """All settings of the cell, by their dotted names."""
        return list_settings(self.manifest) | {WORKERS: self.line.cell.num_workers}

    @cached_property
    def typed(self) -> Mapping[str, str]:
        """The cell's values of the settings and options that its sweep varies, except those in every run's name."""
        return {name: str(value) for name, value in self.manifest.get("varied", {}).items() if name not in NAMED}

    @property
    def options(self) -> tuple[str, str, str]:
        """The cell's algorithm, its hardware and its clock, without their settings."""
        return self.line.cell.option, self.manifest["tags"][1], self.line.cell.kind

    def get_number(self, setting: str) -> float | None:
        """Return the value of a setting; None if the cell lacks it, or if it is not a number."""
        value = self.settings.get(setting)
        return value if type(value) in (int, float) else None


@dataclass(frozen=True, eq=False)
class Series:
    """The cells that differ only in the swept setting.

    Args:
        pair: the name without the clock, which real and simulated twins share.
        name: the name with the clock, if the table has both.
        points: the cells by their value of the setting, in ascending order. A cell without a value has the key None.
    """

    pair: str
    name: str
    points: Mapping[Any, Point]

    @property
    def first(self) -> Point:
        """The cell with the smallest value."""
        return next(iter(self.points.values()))

    @property
    def kind(self) -> str:
        """The clock of the cells: "real" or "simulated"."""
        return self.first.line.cell.kind

    @property
    def is_constant(self) -> bool:
        """Whether the series lacks the setting, so that its only cell holds for all values."""
        return None in self.points

    def get_point(self, value: float) -> Point | None:
        """Return the cell that holds for a value of the setting; None if there is none."""
        return self.points.get(None if self.is_constant else value)


@dataclass(frozen=True)
class Sweep:
    """The cells of a table along one setting.

    Args:
        setting: its dotted name.
        series: in the order of their fastest cells.
    """

    setting: str
    series: Sequence[Series]

    @cached_property
    def values(self) -> list[float]:
        """The values of the setting, in ascending order."""
        return sorted({value for each in self.series for value in each.points if value is not None})

    @property
    def points(self) -> list[Point]:
        """The cells of all series."""
        return [point for each in self.series for point in each.points.values()]

    @property
    def is_varied(self) -> bool:
        """Whether a series has several values of the setting, or a sweeper has chosen several."""
        is_typed = any(self.setting in point.typed for point in self.points)
        is_typed &= len(self.values) > 1 and self.setting != WORKERS  # a server may take a worker's core
        return is_typed or any(len(each.points) > 1 for each in self.series)

    @property
    def word(self) -> str:
        """The setting's name in titles and sentences, such as "period"."""
        if self.setting == WORKERS:
            return "workers"
        return self.setting.removeprefix("algorithm.").removeprefix("hardware.").removeprefix("network.")

    def describe_value(self, value: float) -> str:
        """Return a value of the setting in words, such as "period=16" or "4 workers"."""
        if self.setting == WORKERS:
            return f"{value} worker{'' if value == 1 else 's'}"
        return f"{self.word}={value:g}"


def find_sweeps(table: Table) -> list[Sweep]:
    """Return a table along each number that it varies, the one with the most values first, and then along the workers.

    A setting of the problem or of the target gives each value a table. The first of these tables stands for all.
    """
    own = _list_points(table.rows)
    kin = [row for row in table.all_rows if _identify_table(row) == _identify_table(table.rows[0])]
    whole = _list_points(kin) if len(kin) > len(table.rows) and kin[0] is table.rows[0] else []
    found = [_arrange_points(own, name) for name in _list_numbers(own)]
    found += [_arrange_points(whole, name) for name in _list_numbers(whole) if name.startswith(COLUMNS["problem"])]
    varied = [each for each in found if each.is_varied]
    varied.sort(key=lambda each: (-len(each.values), each.setting != WORKERS))
    return varied if any(each.setting == WORKERS for each in varied) else [*varied, _arrange_points(own, WORKERS)]


def find_unnamed_settings(table: Table) -> dict[int, dict[str, Any]]:
    """Return the settings of the training in which cells differ although their names do not say so, by the cell's id.

    These are mostly defaults that depend on the algorithm or on the workers. The batch has a column of its own.
    """
    cells = [line.cell for line in table.lines]
    own = {id(cell): settings({**cell.first_run.manifest, "suited": ()}, "algorithm") for cell in cells}
    names = {RATE, *(name for cell in cells for name in cell.first_run.manifest.get("suited", ()))}
    for first, *others in _group_by(cells, lambda cell: cell.option):
        differences = {name for cell in others for name, _ in own[id(cell)].items() ^ own[id(first)].items()}
        named = {name for name in differences if any(_is_named(name, cell) for cell in (first, *others))}
        names |= {name for name in differences - named if not name.startswith(tuple(f"{each}." for each in named))}
    found: dict[int, dict[str, Any]] = {id(cell): {} for cell in cells}
    for name in sorted(names - {BATCH}):
        having = [cell for cell in cells if own[id(cell)].get(name, UNSET) != UNSET]
        if len({own[id(cell)][name] for cell in having}) > 1 and not all(_is_named(name, cell) for cell in having):
            for cell in having:
                found[id(cell)][name] = own[id(cell)][name]
    return found


def _is_named(setting: str, cell: Cell) -> bool:
    return f"{setting.rpartition('.')[2]}=" in cell.algorithm


def _list_points(rows: Sequence[Row]) -> list[Point]:
    """Return each cell once, even if it has several twins."""
    return list({id(line.cell): Point(row, line) for row in rows for line in row.lines}.values())


def _identify_table(row: Row) -> tuple:
    """Return what the tables of a sweep over a setting of the problem have in common."""
    run = row.first_cell.first_run
    return run.manifest["tags"][2], row.first_line.key, run.target.metric


def _list_numbers(points: Sequence[Point]) -> list[str]:
    """Return the numeric settings that have several values."""
    values: dict[str, set[float]] = {}
    for point in points:
        for name in point.settings:
            if (number := point.get_number(name)) is not None:
                values.setdefault(name, set()).add(number)
    return [
        name for name, own in values.items() if len(own) > 1 and not (name.startswith("host.") or name.endswith("seed"))
    ]


def _arrange_points(points: Sequence[Point], setting: str) -> Sweep:
    groups = [
        group for kin in _group_by(points, lambda point: point.options) for group in _split_into_series(kin, setting)
    ]
    places = {point: place for place, point in enumerate(points)}
    groups.sort(key=lambda group: places[group[0]])
    has_both_clocks = len({point.line.cell.kind for point in points}) > 1
    series = []
    for group, pair in zip(groups, _name_series(groups, setting), strict=True):
        ascending = sorted(group, key=lambda point: point.get_number(setting) or 0)
        name = f"{pair}, {group[0].line.cell.kind}" if has_both_clocks else pair
        series.append(Series(pair, name, {point.get_number(setting): point for point in ascending}))
    return Sweep(setting, series)


def _split_into_series(points: Sequence[Point], setting: str) -> list[list[Point]]:
    """Group the cells of one algorithm, hardware and clock so that each group has each value of a setting once."""
    ignored = {setting, *_find_followers(points, setting)}

    def identify(point: Point) -> Hashable:
        others = frozenset(each for each in point.settings.items() if each[0] not in ignored)
        return point.get_number(setting) is None, others

    found = []
    for group in _group_by(points, identify):
        # A follower does tell cells apart if they have the same value of the setting.
        clashes = _group_by(group, lambda point: point.get_number(setting))
        needed = sorted({name for clash in clashes for name in _find_differences(clash)})
        for each in _group_by(group, lambda point, names=needed: tuple(map(point.settings.get, names))):  # type: ignore[misc]
            is_distinct = len({point.get_number(setting) for point in each}) == len(each)
            found += [each] if is_distinct else [[point] for point in each]  # such as a run resumed with changes
    return found


def _find_followers(points: Sequence[Point], setting: str) -> set[str]:
    """Return the settings that may change along a series: defaults, budgets, and values computed from the setting."""
    found = {
        name for point in points for name in (*point.manifest.get("suited", ()), *extent(point.manifest["config"]))
    }
    found |= {
        name
        for name in _find_differences(points)
        if all(point.settings.get(name) == point.settings.get(setting) for point in points)
    }

    def identify(point: Point) -> Hashable:
        return point.manifest.get("group"), frozenset(each for each in point.typed.items() if each[0] != setting)

    for chain in _group_by((point for point in points if setting in point.typed), identify):
        found |= _find_differences(chain)
    return found - {name for point in points for name in point.typed}


def _find_differences(points: Sequence[Point]) -> set[str]:
    """Return the settings in which some cells differ."""
    return {name for point in points[1:] for name, _ in point.settings.items() ^ points[0].settings.items()}


def _name_series(groups: Sequence[Sequence[Point]], setting: str) -> list[str]:
    """Name each series by what tells it from the others on its clock."""
    firsts = [group[0] for group in groups]
    labels: dict[Point, str] = {}
    for kin in _group_by(firsts, lambda point: point.options):
        labels |= zip(kin, _label_points(kin, setting), strict=True)
    machines = {point.options[1:] for point in firsts}
    has_machines = len(machines) > len({kind for _, kind in machines})
    is_across_workers = setting == WORKERS and any(len(group) > 1 for group in groups)
    has_workers = not is_across_workers and len({point.settings[WORKERS] for point in firsts}) > 1
    return [
        labelled(point.options[0], labels[point])
        + (f" on {point.options[1]}" if has_machines else "")
        + (f", {Sweep(WORKERS, ()).describe_value(point.line.cell.num_workers)}" if has_workers else "")
        for point in firsts
    ]


def _label_points(points: Sequence[Point], setting: str) -> list[str]:
    """Return the settings that tell some cells apart: those that were typed, and others only where these are equal."""
    hidden = {setting, WORKERS}
    typed = differing([{name: each for name, each in point.typed.items() if name not in hidden} for point in points])
    keys = [(label, point.settings[WORKERS] * (setting != WORKERS)) for label, point in zip(typed, points, strict=True)]
    if max(Counter(keys).values()) == 1:
        return typed
    followers = _find_followers(points, setting)
    for ignored in (hidden | followers, hidden):
        others = [{name: UNSET if name in ignored else each for name, each in one.settings.items()} for one in points]
        labels = differing(others)
        if len({(label, key[1]) for label, key in zip(labels, keys, strict=True)}) == len(points):
            break
    return labels


def _group_by(items: Iterable[_Item], identify: Callable[[_Item], Hashable]) -> list[list[_Item]]:
    groups: dict[Hashable, list[_Item]] = {}
    for item in items:
        groups.setdefault(identify(item), []).append(item)
    return list(groups.values())
