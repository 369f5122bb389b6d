"""Turns the columns of CSV files into the features and labels of `problem=table`.

Means, standard deviations and categories come from the training rows alone.
"""

from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from unicodedata import normalize

import numpy as np
import torch

from harness.data_files.cells import MISSING, numbered_texts, numeric_columns
from harness.data_files.columns import folded, read_columns
from harness.environment.limits import free_bytes
from harness.errors import UserError

if TYPE_CHECKING:
    from harness.problems.table import Table

_MOST_CLASSES = 20  # labels with more different integers are quantities
_MOST_CATEGORIES = 1000


class Encoded(NamedTuple):
    """The features and labels of the training and the test rows.

    Args:
        num_outputs: the number of classes; 1 for regression.
        scale: the standard deviation by which regression labels were divided.
        notices: how the file was read.
    """

    train: tuple[torch.Tensor, ...]
    test: tuple[torch.Tensor, ...]
    num_outputs: int
    scale: float
    notices: list[str]


def encode(problem: "Table", files: Sequence[Path]) -> Encoded:
    """Read the training file, and the test file if there is one.

    Raises:
        UserError: if they cannot be read, or leave no rows, features or different labels to train on.
    """
    columns, labels, first_rows = _read(problem, files)
    known = ~np.isnan(labels) if _is_numeric(labels) else np.array([each.lower() not in MISSING for each in labels])
    train, test = _split(problem, np.flatnonzero(known), first_rows)
    rows, count = np.concatenate([train, test]), len(train)
    targets, num_outputs, scale = _targets(problem, labels[rows], count)
    forced = [*map(folded, problem.categorical)]
    ids = [name for name, values in columns.items() if folded(name) not in forced and _is_id(values[train])]
    used = [values[rows] for name, values in columns.items() if name not in ids]
    if not used:
        raise UserError(f"{files[0]} has no columns to predict {problem.label} from: check problem.ignore and the file")
    features = _features(used, count, problem.dtype)
    numeric, task = sum(map(_is_numeric, used)), f"{num_outputs} classes" if num_outputs > 1 else "regression"
    kinds = f"{numeric} numeric and {len(used) - numeric} categorical columns"
    notices = [f"problem.label={problem.label}: {task}, from {kinds} of {count:,} training rows"]
    if ids:
        notices.append(
            f"columns with too many different texts are left out (problem.categorical keeps them): {', '.join(ids)}"
        )
    notices += [] if _is_numeric(labels) else _similar_classes(labels[rows])
    if not known.all():
        notices.append(f"rows without a label are left out: {(~known).sum():,} of {len(known):,}")
    sets = ((features[part], targets[part]) for part in (slice(count), slice(count, None)))
    return Encoded(next(sets), next(sets), num_outputs, scale, notices)


def _read(problem: "Table", files: Sequence[Path]) -> tuple[dict[str, np.ndarray], np.ndarray, int]:
    """Return the columns and the labels of all files, as numbers or text, and the number of rows of the first."""
    table, *tests = (read_columns(file, str(problem.label)) for file in files)
    label = table.name(str(problem.label), "problem.label")
    ignored = {table.name(name, "problem.ignore") for name in problem.ignore}
    texts = {table.name(name, "problem.categorical") for name in problem.categorical}
    names = [name for name, cells in table.cells.items() if name == label or (name not in ignored and any(cells != ""))]
    maybe_numeric = [name for name in names if name not in texts]
    numbers, styles = numeric_columns(table, maybe_numeric, problem.decimal, required=False)
    columns = {name: numbers.get(name, table.cells[name]) for name in names}
    for test in tests:
        test = test._replace(cells={name: test.cells[test.name(name, "the training column")] for name in names})
        usual = styles if test.separator == table.separator else ()  # else another program has saved it
        more = test.cells | numeric_columns(test, numbers, problem.decimal, required=True, usual=usual)[0]
        columns = {name: np.concatenate([values, more[name]]) for name, values in columns.items()}
    labels = columns.pop(label)
    return columns, labels, len(table.lines)


def _split(problem: "Table", rows: np.ndarray, first_rows: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the training rows and the test rows, each in the order of the files."""
    shuffled = np.random.default_rng(problem.seed).permutation(len(rows))
    is_test = rows >= first_rows if problem.test_path else shuffled < round(problem.test_fraction * len(rows))
    return rows[~is_test], rows[is_test]


def _targets(problem: "Table", labels: np.ndarray, count: int) -> tuple[torch.Tensor, int, float]:
    """Return classes or standardised labels, the number of outputs, and the scale. The first `count` rows train."""
    named, is_numeric = f"problem.label={problem.label}", _is_numeric(labels)
    if len(set(labels[:count].tolist())) < 2:
        raise UserError(f"{named} has no two different values in {count:,} training rows: name another column")
    classes, index = np.unique(labels, return_inverse=True) if is_numeric else numbered_texts(labels)
    if not is_numeric and (problem.task == "regression" or (problem.task == "auto" and _is_id(labels))):
        fix = "write plain numbers, or set problem.task=classification"
        raise UserError(f"{named} has {len(classes):,} different texts, such as {classes[-1]!r:.40}: {fix}")
    is_quantity = is_numeric and (len(classes) > _MOST_CLASSES or (labels % 1).any())
    if problem.task == "classification" or (problem.task == "auto" and not is_quantity):
        return torch.from_numpy(index), len(classes), 1.0
    return torch.from_numpy(_standardised(labels, count).astype(problem.dtype)), 1, float(labels[:count].std())


def _similar_classes(labels: np.ndarray) -> list[str]:
    """Return a warning if two labels differ only in case, blanks or a final period, which may be a typing error."""
    first: dict[str, str] = {}
    for label in sorted(set(labels.tolist())):
        if (other := first.setdefault(folded(normalize("NFKC", label)).rstrip("."), label)) != label:
            return [f"the labels {other!r} and {label!r} are two classes: spell them the same if they are one"]
    return []


def _features(columns: list[np.ndarray], count: int, dtype: str) -> torch.Tensor:
    """Return standardised numbers, a flag for each of those that may be missing, and one-hot categories."""
    dense, codes = [], []
    for values in columns:
        if _is_numeric(values):
            dense += [_standardised(values, count), *([np.isnan(values)] if np.isnan(values[:count]).any() else [])]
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


def _standardised(values: np.ndarray, count: int) -> np.ndarray:
    """Return values with mean 0 and variance 1 in the first `count` rows; missing and constant ones become 0."""
    known = values[:count][~np.isnan(values[:count])]
    if not len(known) or known.min() == known.max():
        return np.zeros_like(values)
    return np.nan_to_num((values - known.mean()) / known.std())


def _is_numeric(values: np.ndarray) -> bool:
    return values.dtype == np.float64


def _is_id(values: np.ndarray) -> bool:
    """Return whether a column has too many different texts for categories, as names, ids and dates have."""
    most = min(_MOST_CATEGORIES, max(_MOST_CLASSES, len(values) // 2))
    return not _is_numeric(values) and len(set(values.tolist())) > most
