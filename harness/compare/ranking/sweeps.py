"""Arranges the cells of a table along a numeric factor. Figures and conclusions both start from this.

algorithm.period          1     4     16        a `Sweep` has one such setting
local_sgd, 2 workers      o-----o-----o         a `Series` has the cells that differ only in it
local_sgd, 4 workers      o-----o-----o
all_reduce, 4 workers     -------------         an algorithm without the setting has one cell for all its values
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from harness.compare.grouping.design import Design, is_number, order_value
from harness.compare.ranking.lines import RankedLine
from harness.compare.ranking.rows import RankingTable, Row
from harness.compare.reading.settings import WORKERS


@dataclass(frozen=True)
class Series:
    """The cells of one clock that differ only in the swept setting.

    Args:
        pair: the name without the clock, which real and simulated twins share.
        name: the name with the clock, if the table has both.
        subject: the name of the pair in a sentence, such as "gossip with 4 workers".
        lines: the cells by their value of the setting, in ascending order. A cell without a value has the key None.
        best: the cell with the best rank.
    """

    pair: str
    name: str
    subject: str
    lines: Mapping[Any, RankedLine]
    best: RankedLine

    @property
    def kind(self) -> str:
        """The clock of the cells: "real" or "simulated"."""
        return self.best.cell.kind

    @property
    def is_constant(self) -> bool:
        """Whether the series has no number for the setting, so that its only cell holds for all values."""
        return None in self.lines


@dataclass(frozen=True)
class Sweep:
    """Some rows of a table along one setting.

    Args:
        setting: its dotted name.
        fixed: the factors in which these rows agree, and which names leave out.
        is_along_setting: whether `is_varied` is forced. A panel of a varied sweep keeps its axis, even with one value.
    """

    setting: str
    rows: Sequence[Row]
    design: Design
    fixed: Collection[str] = ()
    is_along_setting: bool = False

    @cached_property
    def lines(self) -> list[RankedLine]:
        """One line for each cell."""
        line_by_cell = {id(line.cell): line for row in self.rows for line in row.lines}
        return list(line_by_cell.values())

    @cached_property
    def series(self) -> list[Series]:
        """The series in the order of their fastest cells."""
        machines_by_clock: dict[str, set[str]] = {}
        for line in self.lines:
            machines_by_clock.setdefault(line.cell.kind, set()).add(line.cell.machine)
        has_both_clocks = len(machines_by_clock) > 1
        series = []
        for lines in self._groups:
            best = min(lines, key=lambda line: line.rank)
            method, machine, conditions = self._name_parts(best)
            pair = ", ".join([method + machine, *conditions])
            has_machines = len(machines_by_clock[best.cell.kind]) > 1
            subject = method + machine if has_machines else method
            if conditions:
                subject += f" with {' and '.join(conditions)}"
            name = f"{pair}, {best.cell.kind}" if has_both_clocks else pair
            ascending = sorted(lines, key=lambda line: order_value(self.get_value(line)))
            series.append(Series(pair, name, subject, {self.get_value(line): line for line in ascending}, best))
        return series

    @cached_property
    def values(self) -> list[float]:
        """The values of the setting, in ascending order."""
        return sorted(set(map(self.get_value, self.lines)) - {None})

    @cached_property
    def is_varied(self) -> bool:
        """Whether a series has several values of the setting, or a sweeper such as Optuna has chosen several."""
        return self.is_along_setting or self.is_scattered or any(len(lines) > 1 for lines in self._groups)

    @property
    def is_scattered(self) -> bool:
        """Whether a sweep has varied the setting, which is worth an axis even if no two cells differ in it alone."""
        return self.design.is_swept(self.setting) and self.setting != WORKERS  # a server may take a worker's core

    @property
    def word(self) -> str:
        """The setting's name in titles and sentences, such as "period"."""
        return self.design.name_factor(self.setting)

    def get_value(self, line: RankedLine) -> Any:
        """Return a cell's value of the setting; None if the cell lacks it, or if it is no number, such as null."""
        value = self.design.get_value(line.cell, self.setting)
        return value if is_number(value) else None

    def describe_value(self, value: float) -> str:
        """Return a value of the setting in words, such as "period=16" or "4 workers"."""
        return self.design.name_value(self.setting, value)

    def find_series(self, line: RankedLine) -> Series:
        """Return the series that has a cell."""
        return next(series for series in self.series if _has_cell(series.lines.values(), line))

    @cached_property
    def _groups(self) -> list[list[RankedLine]]:
        """The lines of each series: they agree in their clock and in all factors but the swept setting."""
        other_factors = [factor for factor in self.design.factors if factor != self.setting]
        groups: dict[tuple, list[RankedLine]] = {}
        for line in self.lines:
            key = [line.cell.kind, *self.design.get_values(line.cell, other_factors).values()]
            if self.get_value(line) is None:
                key.append(self.design.get_value(line.cell, self.setting))
            groups.setdefault(tuple(key), []).append(line)
        return list(groups.values())

    @cached_property
    def _named_conditions(self) -> list[str]:
        """The conditions in which series differ. The workers are among them if they differ and are not the axis."""
        names = []
        for setting in dict.fromkeys([*self.design.condition_factors, WORKERS]):
            values = {(line.cell.kind, self.design.get_value(line.cell, setting)) for line in self.lines}
            varies = len({value for _, value in values}) > 1
            if setting == "hardware":  # each clock has its own names of machines
                varies = len(values) > len({kind for kind, _ in values})
            is_axis = setting == self.setting and self.is_varied
            if varies and not is_axis and setting not in self.design.method_factors:
                names.append(setting)
        return names

    def _name_parts(self, line: RankedLine) -> tuple[str, str, list[str]]:
        """Return the method of a cell's series, words such as " on sim_ethernet", and the series' other conditions."""
        hidden = list(self.fixed)
        named_settings = list(self._named_conditions)
        if self.is_varied and self.get_value(line) is not None:
            hidden.append(self.setting)
        elif self.is_varied and self.setting in self.design.condition_factors:
            named_settings.append(self.setting)
        method = self.design.name_method(line.cell, without=hidden)
        machine = ""
        conditions = []
        for setting, value in self.design.get_values(line.cell, named_settings).items():
            is_shown = self.design.has_setting(line.cell, setting) and setting not in self.fixed and value != method
            if setting == "hardware":
                machine = f" on {value}"
            elif is_shown and (value is not None or setting == self.setting):
                conditions.append(self.design.name_value(setting, value))
        return method, machine, conditions


def find_sweeps(table: RankingTable) -> list[Sweep]:
    """Return a table along each number that it varies, and then along the workers.

    Settings that the user has swept come before those that may only follow from them. Then more values come first.
    A setting of the problem or of the target gives each value a table. The first of these tables stands for all.
    """
    sweeps = [Sweep(factor, table.rows, table.design) for factor in _list_numeric_factors(table)]
    if table.family:
        for factor in _list_numeric_factors(table.family):
            if factor not in table.design.factors:
                sweeps.append(Sweep(factor, table.family.rows, table.family.design))
    varied = [sweep for sweep in sweeps if sweep.is_varied]
    varied.sort(key=lambda sweep: (-len(sweep.values), sweep.setting != WORKERS))
    varied.sort(key=lambda sweep: not sweep.design.is_listed_in_sweep(sweep.setting))
    if all(sweep.setting != WORKERS for sweep in varied):
        varied.append(Sweep(WORKERS, table.rows, table.design))
    return varied


def _has_cell(lines: Iterable[RankedLine], line: RankedLine) -> bool:
    return any(line.cell is other.cell for other in lines)


def _list_numeric_factors(table: RankingTable) -> list[str]:
    return list(filter(table.design.is_numeric, table.design.factors))
