"""Reads the files of `problem=table`, and decides which of their columns are numbers."""

from collections.abc import Sequence
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import numpy as np

from harness.data_files.cells import FEW, listed, number, numeric_columns
from harness.data_files.columns import Columns, read_columns
from harness.data_files.units import common_unit, quantity, without_unit
from harness.errors import UserError
lazy from harness.problems.users.table.problem import Table

_NUMERALS = frozenset("0123456789.,+-eE%")  # most columns have no other characters, and so no unit


class TableRows(NamedTuple):
    """The rows of the training file, followed by the rows of the test file.

    Args:
        columns: the values of each feature column, as float64 or text; `labels` likewise.
        files: the cells of each file, for messages.
        categorical: the columns that the user has declared to be categories.
        has_declared_classes: whether the labels are text, and `categorical` or the task declares them to be classes.
        choices: the decisions that were made in reading, such as stripping a unit. They enter the data's version.
    """

    columns: dict[str, np.ndarray]
    labels: np.ndarray
    files: list[Columns]
    categorical: set[str]
    has_declared_classes: bool
    notices: list[str]
    choices: list[str]


def read(problem: Table, files: Sequence[Path]) -> TableRows:
    """Read the training file, and the test file if there is one.

    Raises:
        UserError: if the files cannot be read, or their columns do not fit the settings or each other.
    """
    table = read_columns(files[0], str(problem.label), problem.header)
    label = table.name(str(problem.label), "problem.label")
    ignored = set(table.names(problem.ignore, "problem.ignore"))
    if problem.user is not None:
        ignored.add(table.name(str(problem.user), "problem.user"))
    categorical = set(table.names(problem.categorical, "problem.categorical"))
    names = [name for name, cells in table.cells.items() if name == label or (name not in ignored and any(cells != ""))]
    numbers, styles, units = _parse_numbers(table, [name for name in names if name not in categorical], problem.decimal)
    if label not in numbers and label not in categorical and _is_mostly_numbers(table.cells[label]):
        numeric_columns(table, [label], problem.decimal, required=True)  # refuse a mistyped number as a class
    columns = {name: numbers.get(name, table.cells[name]) for name in names}
    tests = [_read_test_file(problem, file, table, label, names) for file in files[1:]]
    for test in tests:
        # A file with another column separator was saved by another program, so its decimal separator may differ too.
        known_styles = styles if test.separator == table.separator else ()
        test_numbers, _ = numeric_columns(_strip_units(test, units), numbers, problem.decimal, True, known_styles)
        test_columns = test.cells | test_numbers
        columns = {name: np.concatenate([values, test_columns[name]]) for name, values in columns.items()}
    notices = [notice for file_table in (table, *tests) for notice in file_table.notices]
    choices = [f"{name} in {unit}" for name, unit in units.items()]
    with_unit = [f"{name} ({unit})" for name, unit in units.items() if unit]
    if with_unit:
        notices.append(f"columns with a unit are read as numbers: {listed(with_unit)}")
    is_label_a_position = str(problem.label).lstrip("-").isdecimal() and label != problem.label
    if not table.has_header or is_label_a_position:
        examples = listed(list(dict.fromkeys(table.cells[label][:1000].tolist()))[:3])
        choices.append(f"column {label}")
        notices.append(f"problem.label={problem.label} is the column {label}, with values such as {examples:.60}")
    has_declared_classes = label in categorical
    return TableRows(columns, columns.pop(label), [table, *tests], categorical, has_declared_classes, notices, choices)


def has_quantities(cells: np.ndarray) -> bool:
    """Return whether most of the first cells of a column of text are numbers, with or without units."""
    first = [cell for cell in cells[:100].tolist() if cell]
    return 2 * sum(quantity(cell) is not None for cell in first) > len(first)


def _parse_numbers(
    table: Columns, names: list[str], decimal: str
) -> tuple[dict[str, np.ndarray], set[str], dict[str, str]]:
    """Return the columns of numbers, the decimal separators that they show, and the units that were stripped."""
    units = {name: unit for name in names if (unit := _find_unit(table.cells[name])) is not None}
    numbers, styles = numeric_columns(_strip_units(table, units), names, decimal, required=False)
    return numbers, styles, {name: unit for name, unit in units.items() if name in numbers}


def _find_unit(cells: np.ndarray) -> str | None:
    """Return the unit that keeps a column from parsing as numbers. A few repeated values stay categories."""
    first = islice(filter(None, cells), 100)
    if all(_NUMERALS.issuperset(cell) for cell in first) or len(set(cells.tolist())) <= min(FEW, len(cells) // 2):
        return None
    unit = common_unit(cells)
    return None if unit is None or _is_mostly_numbers(cells) else unit


def _is_mostly_numbers(cells: np.ndarray) -> bool:
    """Return whether more cells are numbers, with a decimal point or comma, than text. `number` gives inf for text."""
    values = np.array([[number(cell, style) for style in ("point", "comma")] for cell in cells.tolist()])
    return bool(np.isfinite(values).any(axis=1).sum() > np.isinf(values).all(axis=1).sum())


def _strip_units(table: Columns, units: dict[str, str]) -> Columns:
    return table._replace(cells=table.cells | {name: without_unit(table.cells[name], units[name]) for name in units})


def _read_test_file(problem: Table, file: Path, table: Columns, label: str, names: list[str]) -> Columns:
    """Return the test file's columns, under the names that they have in the training file."""
    test = read_columns(file, label, problem.header)
    if not (table.has_header and test.has_header) and len(test.header) != len(table.header):
        counts = f"{file} has {len(test.header)} columns, and {table.path} has {len(table.header)}"
        raise UserError(f"{counts}: without a header, both need the same columns in the same order")
    matching_names = test.names(names, "the training column", by_position=not table.has_header)
    test_names = dict(zip(names, matching_names, strict=True))
    typed = {name for name in names if test_names[name] in test.typed}
    return test._replace(cells={name: test.cells[test_names[name]] for name in names}, typed=typed)
