"""Turns the columns of tables into the features and labels of `problem=table`.

Means, standard deviations and categories come from the training rows alone.

Numbers are standardised. They may have one unit, as `71 kg` has, and brackets mean a negative number. A missing one
becomes the column's mean, with a flag. Text becomes one-hot categories, and a category that no training row has is all
zeros. Names, ids and dates are left out: columns with more than 1,000 different texts, or with more than both 20 and
half the rows. So are row numbers, columns without a name, rows without a label, and training rows without a user.

A cell such as NA or ? is missing in a column of numbers, and in a label that nobody has declared to be classes. In
declared classes and among the users it is a name like any other, unless `problem.na_is_missing` is set.

The loss of a regression is the mean squared error of standardised labels, while `eval/rmse` has the label's unit.
"""

import re
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import NamedTuple
from unicodedata import normalize

import numpy as np
import torch

from harness.data_files.cells import MISSING, NO_NUMBER, TEXT, folded, listed, numbered_texts
from harness.data_files.columns import Columns
from harness.data_files.user_names import name_user
from harness.environment.limits import free_bytes
from harness.errors import UserError
from harness.problems.users.table.reading import TableRows, has_quantities, read
lazy from harness.problems.users.table.problem import Table

_MOST_CLASSES = 20  # an integer label with more distinct values is a regression target
_MOST_CATEGORIES = 1000
_RARE = 0.01  # the fraction of test rows that may have rare classes which the training file lacks
_DISTINCT = 0.95  # at least this fraction of the rows must have different numbers; the rest may lack or repeat one
_ID_NAME = re.compile(r"(^|[\W_])(?i:id)$|[a-z]I[dD]$|^(?i:index|idx|row)$")  # such as customer_id and PassengerId
_GIVEN_NAMES = ("Na", "Nan")  # people's names, although in lower case they would spell a missing value


class Encoded(NamedTuple):
    """The features and labels of the training and the test rows.

    Args:
        num_outputs: the number of classes; 1 for regression.
        scale: the standard deviation by which regression labels were divided.
        notices: notes for the user about how the file was read.
        choices: the decisions that were made in reading the files, which become part of the data's version.
        mean: the mean that was subtracted from regression labels.
        users: the users of the training rows.
        all_users: the distinct users of all rows of the training file, even of the held-out ones.
        row_numbers: the columns that were left out because they number the rows.
        has_na_names: whether a declared class or a user is spelled like a missing value.
    """

    train: tuple[torch.Tensor, ...]
    test: tuple[torch.Tensor, ...]
    num_outputs: int
    scale: float
    notices: list[str]
    choices: Sequence[str] = ()
    mean: float = 0.0
    users: np.ndarray | None = None
    all_users: Sequence[str] = ()
    row_numbers: Sequence[str] = ()
    has_na_names: bool = False


class _Users(NamedTuple):
    """The training rows that have a user, their users, and notes and choices as in `Encoded`."""

    rows: np.ndarray
    names: np.ndarray | None = None
    notices: Sequence[str] = ()
    choices: Sequence[str] = ()


def encode(problem: Table, files: Sequence[Path]) -> Encoded:
    """Read the training file, and the test file if there is one.

    Raises:
        UserError: if the files cannot be read, or leave no rows, no features or only one label value to train on.
    """
    reading = read(problem, files)
    columns = reading.columns
    labels = reading.labels
    first_rows = len(reading.files[0].lines)  # the number of rows of the training file; those of a test file follow
    has_label = _find_labelled_rows(problem, reading)
    train, test = _split(problem, np.flatnonzero(has_label), first_rows)
    users = _find_users(problem, reading.files[0], train)
    train = users.rows
    rows = np.concatenate([train, test])
    count = len(train)  # from here on, the first `count` rows are for training
    targets, num_outputs, scale = _encode_targets(problem, labels[rows], count)
    label_notices = _check_test_labels(problem, reading, train, test, num_outputs > 1) if problem.test_path else []

    # Leave out the columns that identify rows, and encode the others.
    undeclared = {name: values for name, values in columns.items() if name not in reading.categorical}
    text_columns = {name: values for name, values in undeclared.items() if not _is_numeric(values)}
    ids = dict.fromkeys(name for name, values in text_columns.items() if _is_id(values[train]))
    remaining = {name: values for name, values in columns.items() if name not in ids}
    numbering = [] if problem.keep_row_numbers else _find_row_numbers(remaining, first_rows, num_outputs > 1)
    used = [values[rows] for name, values in remaining.items() if name not in numbering]
    if not used:
        raise UserError(f"{files[0]} has no columns to predict {problem.label} from: check problem.ignore and the file")
    features = _encode_features(used, count, problem.dtype)

    # Tell the user how the files were read.
    num_numeric = sum(map(_is_numeric, used))
    task = f"{num_outputs} classes" if num_outputs > 1 else "regression"
    kinds = f"{num_numeric} numeric and {len(used) - num_numeric} categorical columns"
    notices = [f"problem.label={problem.label}: {task}, from {kinds} of {count:,} training rows"]
    if ids:
        fix = "problem.categorical keeps them"
        notices.append(f"columns with too many different texts are left out ({fix}): {listed(ids)}")
    if numbering:
        fix = "problem.keep_row_numbers=true keeps them"
        notices.append(f"columns that number the rows are left out ({fix}): {listed(numbering)}")
    doubtful = [name for name, values in text_columns.items() if name not in ids and has_quantities(values)]
    if doubtful:
        reason = "since they also have text, several units or few values"
        notices.append(f"columns with numbers are read as categories, {reason}: {listed(doubtful)}")
    notices += [*reading.notices, *label_notices, *users.notices]
    notices += [] if _is_numeric(labels) else _warn_of_similar_classes(labels[rows])
    if not has_label.all():
        notices.append(_describe_unlabelled_rows(problem, labels, has_label))
    train_set, test_set = ((features[part], targets[part]) for part in (slice(count), slice(count, None)))
    mean = float(labels[rows][:count].mean()) if targets.is_floating_point() else 0.0
    choices = [*reading.choices, *users.choices, *(f"without {name}" for name in numbering)]
    has_na_names = _has_na_names(problem, reading)
    if has_na_names and not problem.na_is_missing:
        choices.append("NA as a name")
    all_users = sorted({_name_user(problem, cell) for cell in _list_user_cells(problem, reading.files[0])} - {""})
    return Encoded(
        train_set, test_set, num_outputs, scale, notices, choices, mean, users.names, all_users, numbering, has_na_names
    )


def _find_labelled_rows(problem: Table, reading: TableRows) -> np.ndarray:
    """Return whether each row has a label."""
    if _is_numeric(reading.labels):
        return ~np.isnan(reading.labels)
    if reading.has_declared_classes and not problem.na_is_missing:
        return reading.labels != ""
    return np.array([label.lower() not in MISSING for label in reading.labels])


def _describe_unlabelled_rows(problem: Table, labels: np.ndarray, has_label: np.ndarray) -> str:
    notice = f"rows without a label are left out: {(~has_label).sum():,} of {len(has_label):,}"
    spellings = set() if _is_numeric(labels) else set(labels[~has_label].tolist()) - {""}
    if not spellings or problem.na_is_missing:
        return notice
    return f"{notice}; if {min(spellings)!r} is a class, add {problem.label} to problem.categorical"


def _has_na_names(problem: Table, reading: TableRows) -> bool:
    """Return whether `problem.na_is_missing` decides about some class or user."""
    classes = set(reading.labels.tolist()) if reading.has_declared_classes else set()
    if any(label and label.lower() in MISSING for label in classes):
        return True
    return any(map(_is_na_user, _list_user_cells(problem, reading.files[0])))


def _is_na_user(cell: str) -> bool:
    return bool(cell) and cell.lower() in NO_NUMBER and cell not in _GIVEN_NAMES


def _name_user(problem: Table, cell: str) -> str:
    return "" if problem.na_is_missing and _is_na_user(cell) else name_user(cell)


def _find_row_numbers(columns: dict[str, np.ndarray], first_rows: int, has_classes: bool) -> list[str]:
    """Return the columns that number the rows of the training file, unless they are all that a model could learn from.

    Many files are sorted by their label, which the number of a row then gives away. In a regression, a column such as
    `day` counts the rows too, so there only an id's name decides.
    """
    names = [name for name, values in columns.items() if _is_row_number(name, values[:first_rows])]
    if not has_classes:
        names = [name for name in names if _ID_NAME.search(name)]
    return names if len(names) < len(columns) else []


def _is_row_number(name: str, values: np.ndarray) -> bool:
    """Return whether a column counts the rows from 0 or 1, or has an id's name and almost no number twice."""
    if not _is_numeric(values) or len(values) <= _MOST_CLASSES:
        return False
    numbers = np.unique(values[~np.isnan(values)])
    if len(numbers) < _DISTINCT * len(values) or (numbers % 1).any():
        return False
    counts_rows = numbers[0] in (0, 1) and np.ptp(numbers) == len(values) - 1
    return bool(counts_rows or _ID_NAME.search(name))


def _list_user_cells(problem: Table, table: Columns) -> set[str]:
    if problem.user is None:
        return set()
    return set(table.cells[table.name(str(problem.user), "problem.user")].tolist())


def _find_users(problem: Table, table: Columns, train: np.ndarray) -> _Users:
    """Return the users of the training rows, and leave out the rows that have none."""
    if problem.user is None:
        return _Users(train)
    cells = table.cells[table.name(str(problem.user), "problem.user")][train]
    spellings, index = numbered_texts(cells)
    names = [_name_user(problem, spelling) for spelling in spellings]
    users = np.array(names, TEXT)[index]
    is_missing = users == ""
    choices = ["users as numbers"] if len(set(names)) < len(names) else []  # several spellings name the same user
    if not is_missing.any():
        return _Users(train, users, choices=choices)
    if is_missing.all():
        raise UserError(f"problem.user={problem.user} is empty in all training rows: name another column")
    written = listed(map(repr, sorted(set(cells[is_missing].tolist()))))
    count = f"{is_missing.sum():,} of {len(train):,}, first at {table.place(train[is_missing][0])}"
    notice = f"training rows without a user ({written}) are left out: {count}"
    return _Users(train[~is_missing], users[~is_missing], [notice], [*choices, "only rows with users"])


def _split(problem: Table, rows: np.ndarray, first_rows: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the training rows and the test rows, each in the order of the files."""
    shuffled = np.random.default_rng(problem.seed).permutation(len(rows))
    is_test = rows >= first_rows if problem.test_path else shuffled < round(problem.test_fraction * len(rows))
    return rows[~is_test], rows[is_test]


def _encode_targets(problem: Table, labels: np.ndarray, count: int) -> tuple[torch.Tensor, int, float]:
    """Return classes or standardised labels, the number of outputs, and the scale. `count` rows are for training."""
    setting = f"problem.label={problem.label}"
    is_numeric = _is_numeric(labels)
    if len(set(labels[:count].tolist())) < 2:
        raise UserError(f"{setting} has no two different values in {count:,} training rows: name another column")
    classes, index = np.unique(labels, return_inverse=True) if is_numeric else numbered_texts(labels)
    needs_numbers = problem.task == "regression" or (problem.task == "auto" and _is_id(labels))
    if needs_numbers and not is_numeric:
        fix = "write plain numbers, or set problem.task=classification"
        raise UserError(f"{setting} has {len(classes):,} different texts, such as {classes[-1]!r:.40}: {fix}")
    if problem.task == "classification" or (problem.task == "auto" and not _is_quantity(labels)):
        return torch.from_numpy(index), len(classes), 1.0
    return torch.from_numpy(_standardise(labels, count).astype(problem.dtype)), 1, float(labels[:count].std())


def _is_quantity(labels: np.ndarray) -> bool:
    return _is_numeric(labels) and bool(len(np.unique(labels)) > _MOST_CLASSES or (labels % 1).any())  # not classes


def _check_test_labels(
    problem: Table, reading: TableRows, train: np.ndarray, test: np.ndarray, has_classes: bool
) -> list[str]:
    """Refuse a test file with classes that the training file lacks; only warn if they are few and rare."""
    table, test_table = reading.files
    labels = reading.labels
    if not len(test):
        raise UserError(f"{test_table.path} has no row with a label: name a test file with labels, or none")
    classes = set(labels[train].tolist())
    # The test file's labels alone may have turned the task into a regression.
    would_have_classes = problem.task == "auto" and not _is_quantity(labels[train]) and 2 * len(classes) <= len(train)
    unseen = [row for row, label in zip(test, labels[test].tolist(), strict=True) if label not in classes]
    if not unseen or not (has_classes or would_have_classes):
        return []
    spellings = set() if _is_numeric(labels) else set(map(_normalize_spelling, classes))
    misspelt = [row for row in unseen if spellings and _normalize_spelling(labels[row]) in spellings]
    row = (misspelt or unseen)[0]
    show = "{:g}".format if _is_numeric(labels) else repr
    finding = f"{test_table.place(row - len(table.lines))} has the label {show(labels[row])}, which {table.path} lacks"
    if misspelt or len(unseen) > _RARE * len(test):
        fix = f"use its labels, {listed(map(show, sorted(classes)))}"
        raise UserError(f"{finding}: {fix}{', or set problem.task=regression' if _is_numeric(labels) else ''}")
    return [f"{finding}: {len(unseen):,} of {len(test):,} test rows have such labels"]


def _normalize_spelling(label: str) -> str:
    return folded(normalize("NFKC", label)).rstrip(".")


def _warn_of_similar_classes(labels: np.ndarray) -> list[str]:
    """Return a warning if two labels differ only in case, blanks or a final period, which may be a typing error."""
    first: dict[str, str] = {}
    for label in sorted(set(labels.tolist())):
        if (other := first.setdefault(_normalize_spelling(label), label)) != label:
            return [f"the labels {other!r} and {label!r} are two classes: spell them the same if they are one"]
    return []


def _encode_features(columns: list[np.ndarray], count: int, dtype: str) -> torch.Tensor:
    """Return the features: standardised numbers, flags for missing numbers, and one-hot categories."""
    dense = []  # the features of numeric columns
    codes = []  # for each one-hot feature: the category number of every row, and the number that it stands for
    for values in columns:
        if _is_numeric(values):
            dense.append(_standardise(values, count))
            if np.isnan(values[:count]).any():
                dense.append(np.isnan(values))
        else:
            index = numbered_texts(values)[1]
            codes += [(index, code) for code in np.unique(index[:count])]
    shape = len(columns[0]), len(dense) + len(codes)
    if shape[0] * shape[1] * np.dtype(dtype).itemsize > free_bytes():
        fix = "list columns with many categories in problem.ignore"
        raise UserError(f"{shape[0]:,} rows of {shape[1]:,} features do not fit in memory: {fix}")
    features = np.empty(shape, dtype)
    for i, values in enumerate(chain(dense, (index == code for index, code in codes))):
        features[:, i] = values
    return torch.from_numpy(features)


def _standardise(values: np.ndarray, count: int) -> np.ndarray:
    """Return values with mean 0 and variance 1 in the first `count` rows; missing and constant ones become 0."""
    present = values[:count][~np.isnan(values[:count])]
    if not len(present) or present.min() == present.max():
        return np.zeros_like(values)
    return np.nan_to_num((values - present.mean()) / present.std())


def _is_numeric(values: np.ndarray) -> bool:
    return values.dtype == np.float64


def _is_id(values: np.ndarray) -> bool:
    """Return whether a column has too many different texts for categories, as names, ids and dates have."""
    most = min(_MOST_CATEGORIES, max(_MOST_CLASSES, len(values) // 2))
    return not _is_numeric(values) and len(set(values.tolist())) > most
