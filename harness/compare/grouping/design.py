"""The design of a study: the settings that it varies on purpose, which are its factors.

A method is an algorithm with its settings, and a condition is what methods compete under, such as the hardware. Each
factor tells either methods or conditions apart. Other settings vary too, but only follow the factors:

- the defaults of each algorithm and each hardware, such as a learning rate that grows with the workers;
- what a sweep computes from the swept values, such as `batch_size=${per_worker:64}`;
- the budget;
- a number of hosts that grows with the workers.

Such a setting becomes a factor after all if nothing else tells two cells apart.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from functools import cached_property
from typing import Any, NamedTuple

lazy import pandas as pd

from harness.compare.grouping.cells import Cell
from harness.compare.reading.frames import CLOCK, RUN, SEED, group_rows, tabulate_settings
from harness.compare.reading.labels import drop_unit, format_value, labelled, shorten_setting, split_settings
from harness.compare.reading.roles import get_default_role
from harness.compare.reading.run import CHANGES, METHOD, REPETITION
from harness.compare.reading.settings import COLUMNS, HOSTS, UNSET, VERSIONS, WORKERS, list_swept_settings

ALWAYS_FOLLOWING = ("budget.", "target.resolution", "measured.")  # prefixes of settings that only follow the factors
# An algorithm may change these conditions itself, as when its server takes a worker's core, and yet keep its rivals.
CHOSEN_BY_ALGORITHM = (WORKERS, "data", "hardware.transport", "hardware.calibration", "host.gpu")
OF_MACHINE = ("hardware.", "host.", "loader.")


class Group(NamedTuple):
    """The cells that have the same values of some factors."""

    values: dict[str, Any]
    cells: list[Cell]


class Design:
    """The factors of some cells, and each cell's values of them."""

    def __init__(self, cells: Sequence[Cell]) -> None:
        self._cells = cells
        self._places = {id(cell): place for place, cell in enumerate(cells)}  # each cell's row in `frame`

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
        is_listed = self.is_listed_in_sweep(setting)
        return is_listed and setting not in COLUMNS and len(set(self._columns[setting]) - {None}) > 1

    def is_listed_in_sweep(self, setting: str) -> bool:
        """Return whether the command of a sweep has listed values of a setting."""
        return any(setting in names for names in self._swept_by_sweep.values())

    def is_numeric(self, factor: str) -> bool:
        """Return whether several values of a factor are numbers, so that it can be the axis of a figure."""
        is_count = factor.startswith("host.") or factor.endswith("_version")
        return not is_count and len(set(filter(is_number, self._columns[factor]))) > 1

    def has_setting(self, cell: Cell, setting: str) -> bool:
        """Return whether a cell's options have a setting, even if its value is null."""
        return cell.first_run.settings.get(setting, UNSET) != UNSET

    def split(self, cells: Sequence[Cell], factors: Sequence[str]) -> list[Group]:
        """Group cells by their values of some factors, in ascending order of these. The cells keep their order.

        An algorithm that lacks a setting is in the groups of all its values.
        """
        lacking = {}  # by a cell's id, the factors that its algorithm does not have
        for cell in cells:
            names = [name for name in factors if name.startswith("algorithm.") and not self.has_setting(cell, name)]
            if names:
                lacking[id(cell)] = names
        complete = [cell for cell in cells if id(cell) not in lacking]
        groups = []
        for places in group_rows(self.frame.take([self._places[id(cell)] for cell in complete]), factors):
            groups.append(Group(self.get_values(complete[places[0]], factors), [complete[place] for place in places]))
        incomplete = [cell for cell in cells if id(cell) in lacking]
        for cell in sorted(incomplete, key=lambda cell: len(lacking[id(cell)])):
            values = self.get_values(cell, [name for name in factors if name not in lacking[id(cell)]])
            matching = [group for group in groups if values.items() <= group.values.items()]
            for group in matching:
                group.cells.append(cell)
            if not matching:
                groups.append(Group(self.get_values(cell, factors), [cell]))
        order = {id(cell): place for place, cell in enumerate(cells)}
        for group in groups:
            group.cells.sort(key=lambda cell: order[id(cell)])
        return sorted(groups, key=lambda group: [order_value(value) for value in group.values.values()])

    def name_method(self, cell: Cell, without: Collection[str] = ()) -> str:
        """Return a cell's algorithm with the factors that tell it from its variants, such as "local_sgd(period=4)"."""
        values = self._find_variant(cell)
        return self._label(cell, [self.name_value(name, values[name]) for name in values if name not in without])

    def name_method_in_files(self, cell: Cell) -> str:
        """Return a method's name with switches, lists and options spelt as in the column `algorithm` of files."""
        recorded = {}
        for setting in split_settings(cell.algorithm.partition("(")[2][:-1]):
            name, _, text = setting.partition("=")
            recorded[name] = text
        shown = []
        for factor, value in self._find_variant(cell).items():
            name = self.name_factor(factor)
            text = recorded.get(factor.removeprefix("algorithm."), recorded.get(name, value))
            shown.append(self.name_value(factor, value) if is_number(value) else f"{name}={text}")
        return self._label(cell, shown)

    def _find_variant(self, cell: Cell) -> dict[str, Any]:
        """Return the values of the factors that tell a cell from the other variants of its algorithm."""
        values = {}
        for factor in self.method_factors:
            if (cell.option, factor) in self._varied_within_option and self.has_setting(cell, factor):
                values[factor] = self.get_value(cell, factor)
        return values

    def _label(self, cell: Cell, shown: Sequence[str]) -> str:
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
        return {pair for pair, distinct in values.items() if len(distinct) > 1}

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
        scope = [CLOCK] if setting == "hardware" else []  # the columns whose values may explain the setting's
        if setting.startswith("algorithm."):
            scope = ["problem", "algorithm"]
        elif setting == HOSTS:
            scope = [CLOCK, "hardware", WORKERS]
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
        """Return the ids of the cells in which a setting follows others: as an adapted default, or by their sweep."""
        followers = set()
        cells_by_sweep: dict[str, list[Cell]] = {}
        for cell in self._cells:
            manifest = cell.first_run.manifest
            if setting in COLUMNS or setting == CHANGES or setting in manifest.get(VERSIONS, {}):
                continue
            if any(f"{setting}.".startswith(f"{name}.") for name in manifest.get("suited", ())):  # adapted defaults
                followers.add(id(cell))
            elif manifest.get("group") and setting in cell.first_run.settings:
                cells_by_sweep.setdefault(manifest["group"], []).append(cell)
        for sweep, jobs in cells_by_sweep.items():
            if self._is_computed(setting, jobs, self._swept_by_sweep[sweep]):
                followers.update(map(id, jobs))
        return followers

    def _is_computed(self, setting: str, jobs: Sequence[Cell], swept: Collection[str]) -> bool:
        """Return whether a setting varies among a sweep's jobs only as a consequence of the `swept` settings.

        A condition must be one that an algorithm may choose, or else have a value that the swept conditions determine.
        """
        if len({self.get_value(cell, setting) for cell in jobs}) < 2 or "experiment" in swept:  # presets set anything
            return False
        if self._get_role(setting) == METHOD or setting.startswith(CHOSEN_BY_ALGORITHM):
            return True
        causes = [name for name in swept if name in self._columns and self._get_role(name) != METHOD]
        values_by_cause: dict[tuple, set] = {}
        for cell in jobs:
            cause = tuple(self.get_values(cell, causes).values())
            values_by_cause.setdefault(cause, set()).add(self.get_value(cell, setting))
        return not setting.startswith("host.") and all(len(values) == 1 for values in values_by_cause.values())

    def _find_missing_factor(self, factors: Sequence[str]) -> str:
        """Return a setting that differs between two cells which agree in all `factors`; "" if there is none."""
        for places in group_rows(self.frame, [CLOCK, *factors]):
            for setting, column in self._columns.items():
                if len({column[place] for place in places}) > 1:
                    return setting
        return ""


def count_workers(num_workers: int) -> str:
    """Return a number of workers in words, such as "1 worker"."""
    return "1 worker" if num_workers == 1 else f"{num_workers} workers"


def is_number(value: Any) -> bool:
    """Return whether a setting's value can stand on an axis."""
    return type(value) in (int, float)


def order_value(value: Any) -> tuple:
    """Return a key that sorts the values of a setting: None first, then numbers, then texts."""
    if value is None:
        return (0,)
    if isinstance(value, int | float):
        return 1, value
    return 2, str(value)
