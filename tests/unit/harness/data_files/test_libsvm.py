"""LIBSVM text in the forms in which people save it: the same rows, or one sentence that names the line."""

import bz2
import gzip
import lzma
from compression import zstd

import numpy as np
import pytest
import torch
from packing import zipped

from harness.data_files.libsvm import read, signs
from harness.errors import UserError

TEXT = "+1 1:0.5 3:2\n-1 2:1\n+1 4:0.25\n"


def write(folder, content, name="toy"):
    path = folder / name
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return path


FORMS = {
    "as it is": TEXT.encode(),
    "Windows": TEXT.replace("\n", "\r\n").encode(),
    "old Mac": TEXT.replace("\n", "\r").encode(),
    "mixed line ends": TEXT.replace("\n", "\r\n", 1).encode(),
    "no last line end": TEXT.strip().encode(),
    "blank lines": f"\n  \n{TEXT}\n \t \n".encode(),
    "blanks at ends": TEXT.replace("\n", " \t\n").encode(),
    "tabs": TEXT.replace(" ", "\t").encode(),
    "comments": f"# Größe\n{TEXT}".replace("2:1", "2:1 # the second").encode("latin-1"),
    "mark of UTF-8": TEXT.encode("utf-8-sig"),
    "UTF-16": TEXT.encode("utf-16"),
    "UTF-16 without a mark": TEXT.encode("utf-16-le"),
    "UTF-32": TEXT.encode("utf-32"),
    "gzip": gzip.compress(TEXT.encode()),
    "bzip2": bz2.compress(TEXT.encode()),
    "xz": lzma.compress(TEXT.encode()),
    "zstd": zstd.compress(TEXT.encode()),
    "pzstd": b"P*M\x18\x04\0\0\0size" + zstd.compress(TEXT[:9].encode()) + zstd.compress(TEXT[9:].encode()),
    "lzma": lzma.compress(TEXT.encode(), format=lzma.FORMAT_ALONE),
    "zip": zipped({"toy/": b"", "toy/toy.txt": TEXT.encode(), "__MACOSX/toy/._toy.txt": b"\0"}),
    "gzip twice": gzip.compress(gzip.compress(TEXT.encode())),
    "exponents": b"1E0 1:5e-1 3:+.2E+1\n-1.0 2:1.\n1 4:25e-2\n",
    "not sorted": b"+1 3:2 1:0.5\n-1 2:1\n+1 4:0.25\n",
    "queries": b"+1 qid:1 1:0.5 3:2\n-1 qid:1 2:1\n+1 qid:2 4:0.25\n",
    "from 0": b"+1 0:0 1:0.5 3:2\n-1 2:1\n+1 4:0.25\n",
}


@pytest.mark.parametrize("content", FORMS.values(), ids=FORMS)
def test_all_supported_variants_of_libsvm_files_are_read(tmp_path, content):
    [(rows, labels)] = read([write(tmp_path, content)])
    first = int(b" 0:0 " in content)  # feature 0, in the first row
    assert labels.tolist() == [1, -1, 1]
    assert rows.indptr.tolist() == [0, *(end + first for end in (2, 3, 4))]
    assert rows.indices[first:].tolist() == [index + first for index in (0, 2, 1, 3)]
    assert rows.values[first:].tolist() == [0.5, 2, 1, 0.25]
    assert rows.num_features == 4 + first
    assert (rows.indptr.dtype, rows.indices.dtype, labels.dtype) == (torch.int64, torch.int32, torch.float64)


def test_numbers_are_rounded_as_python_rounds_them(tmp_path):
    numbers = np.random.default_rng(0).standard_normal(3000) * 10.0 ** np.arange(-300, 300).repeat(5)
    written = [form % number for form in ("%.17g", "%.6g", "%.15e") for number in numbers]
    line = " ".join(f"{index}:{number}" for index, number in enumerate(written))
    [(rows, _)] = read([write(tmp_path, f"1 {line}\n")])
    assert rows.values.tolist() == [float(number) for number in written]


def test_lines_longer_than_a_block_and_files_of_many_blocks_are_read(tmp_path, monkeypatch):
    monkeypatch.setattr("harness.data_files.text._BLOCK", 7)
    lines = [f"{row} " + " ".join(f"{index}:{row}" for index in range(1, row % 5 + 2)) for row in range(200)]
    for end in ("\n", "\r\n", "\r"):
        [(rows, labels)] = read([write(tmp_path, end.join(lines))])
        assert labels.tolist() == list(range(200))
        assert rows.indptr.diff().tolist() == [row % 5 + 1 for row in range(200)]
        assert rows.values.tolist() == [row for row in range(200) for _ in range(row % 5 + 1)]
    with pytest.raises(UserError, match=r"line 201.*'x'"):
        read([write(tmp_path, "\n".join([*lines, "x"]))])


def test_files_read_together_agree_on_features(tmp_path):
    train, test = read([write(tmp_path, TEXT), write(tmp_path, b"1 9:1\n", "test")])
    assert train[0].num_features == test[0].num_features == 9
    # A feature 0 in one file counts both from 0.
    train, test = read([write(tmp_path, TEXT), write(tmp_path, b"1 0:1\n", "test")])
    assert (train[0].indices.tolist(), test[0].indices.tolist()) == ([1, 3, 2, 4], [0])


def test_real_valued_labels_are_kept(tmp_path):
    assert read([write(tmp_path, b"0.25 1:1\n-3.5 1:2\n")])[0][1].tolist() == [0.25, -3.5]


@pytest.mark.parametrize("pair", [(0, 1), (-1, 1), (1, 2)])
def test_two_class_labels_become_plus_and_minus_one(pair):
    train = torch.tensor([pair[1], pair[0], pair[1]], dtype=torch.float64)
    test = torch.tensor([pair[1]], dtype=torch.float64)  # of one class only
    assert [each.tolist() for each in signs([train, test], ["train", "test"])] == [[1, -1, 1], [1]]


def test_labels_map_to_the_same_classes_in_training_and_test_files():
    train, test = torch.tensor([1.0, 2.0]), torch.tensor([2.0, 3.0])
    with pytest.raises(UserError) as error:
        signs([train, test], ["train.txt", "test.txt"])
    assert error.match(r"test\.txt .*2, 3.*train\.txt .*1, 2.*same labels")


@pytest.mark.parametrize(
    ("classes", "shown"),
    [([1.0], "got 1 (1)"), ([1, 2, 3], "got 3 (1, 2, 3)"), (range(9), "got 9 (0, 1, 2, 3, 4, ...)")],
)
def test_other_numbers_of_classes_are_refused(classes, shown):
    with pytest.raises(UserError) as error:
        signs([torch.tensor(list(classes))], ["toy.txt"])
    assert str(error.value) == f"toy.txt must hold exactly 2 classes, {shown}: take a binary data set"


DAMAGED = {
    "a web page": (b"<html>not found</html>\n", "line 1: '<html>not' must begin with one label"),
    "a value without a feature": (b"1 1:0.5 2\n", "line 1: '2' must be like 3:0.5"),
    "a negative feature": (b"1 1:1\n1 -4:1\n", "line 2: '-4:1' must be like 3:0.5"),
    "a feature twice": (b"1 2:1 1:5 2:1\n", "line 1: '2:1' has feature 2 twice in its line"),
    "a feature that is too large": (b"1 2147483647:1\n-1 1:1\n", "feature beyond the largest, 2,147,483,646"),
    "a huge feature": (b"1 99999999999999999999999:1\n", "has a feature beyond the largest"),
    "a decimal comma": (b"1 1:1\r\n\r\n1 3:0,5\r\n", "line 3: '3:0,5' has a decimal comma: write 3:0.5"),
    "nan": (b"1 1:nan\n-1 1:1\n", "line 1: '1:nan' is nan or infinite"),
    "an infinite label": (b"inf 1:1\n-1 1:1\n", "line 1: 'inf' is nan or infinite"),
    "too large for a float": (b"1 1:1e999\n", "line 1: '1:1e999' "),
    "several labels": (b"1,2 1:1\n", "line 1: '1,2' "),
    "CSV": (b"age,income\n1,2\n", "line 1: 'age,income' must begin with one label, such as +1: this is CSV"),
    "a header": (b"label features\n1 1:1\n", "line 1: 'label' must begin with one label, such as +1: remove"),
    "bytes": (bytes(range(1, 256)), "line 1: "),
    "truncated": (gzip.compress(TEXT.encode(), mtime=0)[:-9], "cannot be read "),
    "damaged": (gzip.compress(TEXT.encode(), mtime=0)[:10] + b"\xff" * 20, "cannot be read "),
    "damaged bzip2": (bz2.compress(TEXT.encode())[:-5], "cannot be read "),
    "several files": (zipped({"a": b"1", "b": b"2"}), "holds 2 files (a, b): unpack it, and name one of them"),
    "a workbook": (zipped({"[Content_Types].xml": b"", "xl/a": b""}), "is a workbook"),
    "a tar archive": (gzip.compress(bytes(257) + b"ustar" + bytes(250)), "is a tar archive"),
    "truncated zstd": (zstd.compress(TEXT.encode())[:-5], "cannot be read "),
    "damaged zstd": (b"(\xb5/\xfd" + b"\xff" * 20, "cannot be read "),
    "lz4": (b"\x04\x22M\x18123", "is packed by lz4: unpack it (lz4 -d)"),
    "empty": (b"", "holds no samples"),
    "blank": (b"\n# a comment\n", "holds no samples"),
    "featureless": (b"1\n-1\n", "holds no features"),
}


@pytest.mark.parametrize(("content", "words"), DAMAGED.values(), ids=DAMAGED)
def test_a_damaged_file_is_refused_in_one_sentence(tmp_path, content, words):
    path = write(tmp_path, content)
    with pytest.raises(UserError) as error:
        read([path])
    message = str(error.value)
    assert message.startswith(f"{path} ") and words in message and "\n" not in message


def test_a_file_too_large_for_memory_is_refused_before_it_is_read_whole(tmp_path, monkeypatch):
    path = write(tmp_path, TEXT * 1000)
    monkeypatch.setattr("harness.data_files.text._BLOCK", 1000)
    monkeypatch.setattr("harness.data_files.growing.free_bytes", lambda: 20_000)
    with pytest.raises(UserError, match=r"toy .* GB.* 2e-05 GB.*fewer rows"):
        read([path])
