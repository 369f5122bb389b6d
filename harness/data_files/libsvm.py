"""Reads LIBSVM text: one sample per line, `label index:value index:value ...`; a comment begins with #.

Pairs may stand in any order, and `qid:3` is skipped. Features count from 1, or from 0 if the file has a feature 0. The
model has a weight for every index up to the largest. The data take about 24 bytes for each pair and 32 for each row.
"""

import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch

from harness.data_files.growing import Growing
from harness.data_files.kept import Arrays, kept
from harness.data_files.text import LineBlock, blocks
from harness.errors import UserError
from harness.kernels.libsvm_text import parse
from harness.kernels.sparse_rows import SparseRows

MOST = 2**31 - 1  # the most rows and features, since their indices are int32
_ARRAYS = {"labels": np.float64, "indptr": np.int64, "indices": np.int32, "values": np.float64}


def read(
    paths: Sequence[Path], dtype: torch.dtype = torch.float64, normalize: bool = False
) -> list[tuple[SparseRows, torch.Tensor]]:
    """Return the rows and labels of files of one data set, which all get the same number of features.

    Features count from 1 in these files, or from 0 if any of them has a feature 0.

    Args:
        normalize: whether to divide each row by its Euclidean norm.

    Returns:
        for each file its rows, and its labels as written, float64, shape (samples,).

    Raises:
        UserError: if a file cannot be read, is empty, or is not LIBSVM text; the message names the line.
    """
    format_name = f"libsvm {dtype} {normalize}"  # `kept` parses a file, or loads the result cached under this name
    parsed = [kept(path, format_name, partial(_parse, dtype=dtype, normalize=normalize)) for path in paths]
    index_ranges = [arrays["ends"].tolist() for arrays in parsed]  # each file's smallest and largest feature index
    first_index = min(1, *(smallest for smallest, _ in index_ranges))
    num_features = 1 + max(largest for _, largest in index_ranges) - first_index
    for arrays in parsed:
        arrays["indices"] -= first_index
    return [(_build_rows(arrays, num_features), torch.from_numpy(arrays["labels"])) for arrays in parsed]


def signs(sets: Sequence[torch.Tensor], paths: Sequence[object]) -> list[torch.Tensor]:
    """Map two classes, such as 0 and 1 or 1 and 2, to -1 and +1 in their order; shape (samples,) for each set.

    Args:
        sets: the labels of the training set, which defines the classes, and of other sets.

    Raises:
        UserError: if the training set does not have exactly two classes, or another set has a class that it lacks.
    """
    classes = sets[0].unique()
    if len(classes) != 2:
        shown = _format_classes(classes)
        raise UserError(f"{paths[0]} must hold exactly 2 classes, got {len(classes)} ({shown}): take a binary data set")
    for labels, path in zip(sets[1:], paths[1:], strict=True):
        present = labels.unique()
        if not torch.isin(present, classes).all():
            cause = f"{path} has the classes {_format_classes(present)}, and {paths[0]} has {_format_classes(classes)}"
            raise UserError(f"{cause}: give both files the same labels")
    return [torch.where(labels == classes[1], 1.0, -1.0).to(labels.dtype) for labels in sets]


def _format_classes(classes: torch.Tensor) -> str:
    return ", ".join(f"{value:g}" for value in classes[:5].tolist()) + (", ..." if len(classes) > 5 else "")


def _build_rows(arrays: Arrays, num_features: int) -> SparseRows:
    indptr, indices, values = (torch.from_numpy(arrays[name]) for name in ("indptr", "indices", "values"))
    return SparseRows(indptr, indices, values, num_features)


def _parse(path: Path, dtype: torch.dtype, normalize: bool) -> Arrays:
    """Parse labels and rows, with feature indices as in the file. "ends" has the smallest and the largest index."""
    arrays = _parse_text(path)
    smallest = arrays["indices"].min()
    largest = arrays["indices"].max()
    rows = _build_rows(arrays, num_features=int(largest) + 1)
    rows = rows.normalized(dtype) if normalize else rows.to(dtype)
    # Copy the values into NumPy's memory. Its huge pages make training as fast as in later runs, which load the cache.
    return arrays | {"values": rows.values.numpy().copy(), "ends": np.array([smallest, largest])}


def _parse_text(path: Path) -> Arrays:
    """Return a file's labels, and its rows as the three arrays of a CSR matrix."""
    arrays = Growing(path, _ARRAYS)  # `end` returns free room in an array, and `fill` records how much of it was used
    rows = nonzeros = 0
    arrays.end("indptr", room=1)[0] = 0  # the first row begins at 0
    arrays.fill(share=1.0, indptr=1)
    for block in blocks(path):
        text = np.frombuffer(block.text, np.uint8)
        # A row takes at least 2 bytes of text, and a pair at least 4. The compiled `parse` writes into these buffers.
        row_buffers = (arrays.end(name, room=len(text) // 2) for name in ("labels", "indptr"))
        pair_buffers = (arrays.end(name, room=len(text) // 4) for name in ("indices", "values"))
        new_rows, total_nonzeros, error_at = parse(text, nonzeros, *row_buffers, *pair_buffers)
        if error_at >= 0:
            raise _explain_bad_line(path, block, error_at)
        new_nonzeros = total_nonzeros - nonzeros
        arrays.fill(block.share, labels=new_rows, indptr=new_rows, indices=new_nonzeros, values=new_nonzeros)
        rows = rows + new_rows
        nonzeros = total_nonzeros
        if rows > MOST:
            raise UserError(f"{path} has more than {MOST:,} rows: use fewer rows")
    if not nonzeros:
        raise UserError(f"{path} holds no {'features' if rows else 'samples'}: fetch or convert it again")
    return arrays.whole()


def _explain_bad_line(path: Path, block: LineBlock, at: int) -> UserError:
    """Return the error for a line that is not LIBSVM text, with the reason."""
    line = block.line + block.text.count(b"\n", 0, at)
    before = block.text[:at].rpartition(b"\n")[2]
    word = block.text[at:].split(maxsplit=1)[0][:60].decode()
    index = word.partition(":")[0]
    rule = "must be like 3:0.5, a feature and its value" if before.strip() else "must begin with one label, such as +1"
    if re.fullmatch(r"\d+:[-+]?\d*,\d+", word):
        rule = f"has a decimal comma: write {word.replace(',', '.')}"
    elif index.isdigit() and int(index) >= MOST:
        rule = f"has a feature beyond the largest, {MOST - 1:,}: number features without gaps"
    elif index.isdigit() and re.search(rf"\s{index}:", before.decode()):
        rule = f"has feature {index} twice in its line: keep one of them"
    elif re.search(r"nan|inf", word, re.IGNORECASE):
        rule = "is nan or infinite: clean or convert it again"
    elif "," in word and b":" not in block.text[at:].partition(b"\n")[0]:
        rule += ": this is CSV, which sklearn.datasets.dump_svmlight_file can write as LIBSVM text"
    elif line == 1 and word[0].isalpha():
        rule += ": remove the header"
    return UserError(f"{path} line {line}: {word!r} {rule}")
