"""The design of a study: the settings that it varies on purpose, which are its factors.

The factors with the role of a method tell methods apart, and the others tell conditions apart. Other settings vary too,
but only follow the factors:

- the defaults of each algorithm and each hardware, such as a learning rate that grows with the workers;
- what a sweep computes from the swept values, such as `batch_size=${per_worker:64}`;
- the budget.

Such a setting becomes a factor after all if nothing else tells two cells apart.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from harness.compare.grouping.cells import Cell
from harness.compare.reading.frames import CLOCK, RUN, SEED, group_rows, tabulate_settings
from harness.compare.reading.labels import drop_unit, format_value, labelled, shorten_setting
from harness.compare.reading.roles import get_default_role
from harness.compare.reading.run import CHANGES, METHOD, REPETITION
from harness.compare.reading.settings import COLUMNS, VERSIONS, WORKERS, list_swept_settings

if TYPE_CHECKING:
    import pandas as pd

ALWAYS_FOLLOWING = ("budget.", "target.resolution", "measured.")
OF_MACHINE = ("hardware.", "host.", "loader.")


class Group(NamedTuple):
    """The cells that have the same values of some factors."""

    values: dict[str, Any]
    cells: list[Cell]


class Design:
    """The factors of some cells, and each cell's values of them."""

    def __init__(self, cells: Sequence[Cell]) -> None:
        self._cells = cells
        self._places = {id(cell): place for place, cell in enumerate(cells)}

    @cached_property
    def frame(self) -> pd.DataFrame:
        """The table of runs with one row for each cell, without results and repetitions."""
        frame = tabulate_settings([cell.first_run for cell in self._cells]).drop(columns=[RUN, SEED])
        return frame[[name for name in frame.columns if self._get_role(name) != REPETITION]]

    @cached_property
    def factors(self) -> list[str]:
        """The settings that are varied on purpose. On each clock, no two cells agree in all of them."""
        factors: list[str] = []
        for setting in self.frame.columns.drop(CLOCK):
            is_copy = any(self._columns[setting] == self._columns[factor] for factor in factors)
            if self.is_swept(setting) or (self._is_chosen_freely(setting) and not is_copy):
                factors.append(setting)
        while missing := self._find_missing_factor(factors):
            factors.append(missing)
        return [setting for setting in self.frame.columns if setting in factors]

    @cached_property
    def method_factors(self) -> list[str]:
        """The factors that tell methods apart."""
        return [factor for factor in self.factors if self._get_role(factor) == METHOD]

    @cached_property
    def condition_factors(self) -> list[str]:
        """The factors that tell conditions apart."""
        return [factor for factor in self.factors if factor not in self.method_factors]

    def get_value(self, cell: Cell, setting: str) -> Any:
        """Return a cell's value of a column of `frame`; None if the cell lacks the setting."""
        return self._columns[setting][self._places[id(cell)]]

    def get_values(self, cell: Cell, settings: Iterable[str]) -> dict[str, Any]:
        """Return a cell's values of some columns of `frame`."""
        return {setting: self.get_value(cell, setting) for setting in settings}

    def identify_method(self, cell: Cell) -> tuple:
        """Return a key that the cells of one method share."""
        return tuple(self.get_values(cell, self.method_factors).values())

    def is_swept(self, setting: str) -> bool:
        """Return whether a sweep has given a setting several values among these cells."""
        is_typed = any(setting in names for names in self._swept_by_sweep.values())
        return is_typed and setting not in COLUMNS and len(set(self._columns[setting]) - {None}) > 1

    def is_numeric(self, factor: str) -> bool:
        """Return whether a factor has several values that are all numbers, so that it can be the axis of a figure."""
        values = set(self._columns[factor]) - {None}
        is_count = factor.startswith("host.") or factor.endswith("_version")
        return len(values) > 1 and not is_count and all(type(value) in (int, float) for value in values)

    def split(self, cells: Sequence[Cell], factors: Sequence[str]) -> list[Group]:
        """Group cells by their values of some factors, in ascending order of these. The cells keep their order.

        An algorithm that lacks a setting is in the groups of all its values.
        """
        rows = self.frame.take([self._places[id(cell)] for cell in cells])
        groups = []
        for places in group_rows(rows, factors):
            groups.append(Group(self.get_values(cells[places[0]], factors), [cells[place] for place in places]))
        complete = []
        for group in groups:
            hosts = self._find_more_specific(group, groups)
            for host in hosts:
                host.cells.extend(cell for cell in group.cells if not any(cell is member for member in host.cells))
            if not hosts:
                complete.append(group)
        order = {id(cell): place for place, cell in enumerate(cells)}
        for group in complete:
            group.cells.sort(key=lambda cell: order[id(cell)])
        return sorted(complete, key=lambda group: [order_value(value) for value in group.values.values()])

    def name_method(self, cell: Cell, without: Collection[str] = ()) -> str:
        """Return a cell's algorithm with the factors that tell it from its variants, such as "local_sgd(period=4)"."""
        shown = []
        for factor in self.method_factors:
            value = self.get_value(cell, factor)
            is_hidden = factor == "algorithm" or factor in without or value is None
            if not is_hidden and (cell.option, factor) in self._varied_within_option:
                shown.append(self.name_value(factor, value))
        if "algorithm" in self.condition_factors:
            return ", ".join(shown) or cell.option
        return labelled(cell.option, *shown)

    def name_condition(self, values: dict[str, Any]) -> str:
        """Return the values of some factors in words, such as "4 workers, bandwidth=1 MB/s"."""
        names = [self.name_value(factor, value) for factor, value in values.items() if value is not None]
        if values and not names:
            return "no " + " or ".join(map(self.name_factor, values))
        return ", ".join(names)

    def name_value(self, factor: str, value: Any) -> str:
        """Return one value of a factor in words, such as "period=16" or "4 workers"."""
        if factor in COLUMNS:
            return str(value)
        if factor == WORKERS:
            return count_workers(value)
        return f"{self.name_factor(factor)}={format_value(factor, value)}"

    def name_factor(self, factor: str) -> str:
        """Return the shortest name that tells a factor from the others, without its unit."""
        if factor == WORKERS:
            return "workers"
        namesakes = [other for other in self.factors if shorten_setting(other) == shorten_setting(factor)]
        return drop_unit(factor if len(namesakes) > 1 else shorten_setting(factor))

    @cached_property
    def _columns(self) -> dict[str, list]:
        return {name: column.tolist() for name, column in self.frame.items()}

    @cached_property
    def _varied_within_option(self) -> set[tuple[str, str]]:
        """The pairs of an algorithm and a factor of which that algorithm has several values."""
        values: dict[tuple[str, str], set] = {}
        for cell in self._cells:
            for factor in self.method_factors:
                values.setdefault((cell.option, factor), set()).add(self.get_value(cell, factor))
        return {pair for pair, seen in values.items() if len(seen) > 1}

    @cached_property
    def _swept_by_sweep(self) -> dict[str, set[str]]:
        """The settings that each sweep varies. The earlier jobs of an extended sweep know only some of them."""
        swept: dict[str, set[str]] = {}
        for cell in self._cells:
            for run in cell.runs:
                swept.setdefault(run.manifest.get("group") or "", set()).update(list_swept_settings(run.manifest))
        return swept

    def _get_role(self, setting: str) -> str:
        return self._cells[0].first_run.roles.get(setting) or get_default_role(setting)

    def _is_chosen_freely(self, setting: str) -> bool:
        """Return whether a setting has several values that neither an option nor a sweep explains."""
        if setting.startswith(ALWAYS_FOLLOWING):
            return False
        scope = [CLOCK] if setting == "hardware" else []
        if setting.startswith("algorithm."):
            scope = ["problem", "algorithm"]
        elif setting.startswith(OF_MACHINE):
            scope = [CLOCK, "hardware"]
        elif setting.startswith("problem."):
            scope = ["problem"]
        followers = self._find_followers(setting)
        values_by_scope: dict[tuple, set] = {}
        for cell in self._cells:
            if setting in cell.first_run.settings and id(cell) not in followers:
                key = tuple(self.get_values(cell, scope).values())
                values_by_scope.setdefault(key, set()).add(self.get_value(cell, setting))
        return any(len(values) > 1 for values in values_by_scope.values())

    def _find_followers(self, setting: str) -> set[int]:
        """Return the ids of the cells in which a setting is a default that gave way, or is computed by their sweep."""
        followers = set()
        cells_by_sweep: dict[str, list[Cell]] = {}
        for cell in self._cells:
            manifest = cell.first_run.manifest
            if setting in COLUMNS or setting == CHANGES or setting in manifest.get(VERSIONS, {}):
                continue
            if any(f"{setting}.".startswith(f"{name}.") for name in manifest.get("suited", ())):
                followers.add(id(cell))
            elif manifest.get("group") and setting in cell.first_run.settings:
                cells_by_sweep.setdefault(manifest["group"], []).append(cell)
        for sweep, jobs in cells_by_sweep.items():
            is_computed = len({self.get_value(cell, setting) for cell in jobs}) > 1
            if is_computed and "experiment" not in self._swept_by_sweep[sweep]:  # a preset may choose anything
                followers.update(map(id, jobs))
        return followers

    def _find_missing_factor(self, factors: Sequence[str]) -> str:
        """Return a setting that tells two cells apart which agree in all factors; "" if there are no such cells."""
        for places in group_rows(self.frame, [CLOCK, *factors]):
            for setting, column in self._columns.items():
                if len({column[place] for place in places}) > 1:
                    return setting
        return ""

    def _find_more_specific(self, group: Group, groups: Sequence[Group]) -> list[Group]:
        """Return the groups that differ from one only in settings that its algorithm lacks."""
        settings = group.cells[0].first_run.settings
        lacking = [factor for factor in group.values if factor.startswith("algorithm.") and factor not in settings]
        hosts = []
        for other in groups if lacking else ():
            differences = {factor for factor, value in group.values.items() if other.values[factor] != value}
            if differences and differences <= set(lacking):
                hosts.append(other)
        return hosts


def count_workers(num_workers: int) -> str:
    """Return a number of workers in words, such as "1 worker"."""
    return "1 worker" if num_workers == 1 else f"{num_workers} workers"


def order_value(value: Any) -> tuple:
    """Return a key that sorts the values of a setting: None first, then numbers, then texts."""
    if value is None:
        return (0,)
    if isinstance(value, int | float):
        return 1, value
    return 2, str(value)
