"""Messages are data: they come back as they were sent, and no bytes make the decoder import or call anything."""

import json
import pickle
import struct
import sys
from array import array
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
import torch

from harness.core.checkpoints.attempt import Killed
from harness.core.serialization.codec import Decoder, NoData, encode
from harness.errors import TwinclockError, UserError, WorkerFailed


class Corner(NamedTuple):
    at: tuple[int, ...]


@dataclass(frozen=True)
class Box:
    corners: dict[str, list[Corner]] | None


@dataclass
class Loud:
    made = []  # noqa: RUF012 - no field
    text: str

    def __post_init__(self):
        self.made.append(self.text)


def again(value, *kinds):
    return Decoder(*kinds).decode(encode(value))


def message(tree, blocks=b""):
    text = json.dumps(tree).encode()
    return struct.pack("<q", len(text)) + text + blocks


def test_plain_values_keep_their_types():
    values = [None, True, 2**70, -0.0, 0.1, float("inf"), float("nan"), "é\udcff", b"\0", b"", (), ["tuple", 1], {3}]
    values += [frozenset({(1, "a")}), {(1,): {2: [3]}}, Counter(a=2), range(1, 9, 2), Path("a/b"), array("b", [1])]
    values += [torch.Size([2]), torch.bfloat16, np.float32(0.1), np.float64(0.1), np.bool_(True), np.empty((0, 4))]
    values += [np.arange(6).reshape(2, 3).T]
    assert repr(again(values)) == repr(values)


@pytest.mark.filterwarnings("ignore:.*(Sparse|quantize)")
def test_tensors_keep_their_bits_and_layouts():
    dense = torch.arange(8.0).view(2, 4) / 3
    tensors = [dense.T, dense[0, 1], dense[:1, 1], dense[:0], dense.bfloat16(), dense > 1, torch.nn.Parameter(dense)]
    tensors += [(dense * 1j).conj(), dense.to_sparse(), dense.to_sparse_csr(), dense.to_sparse_bsr((2, 2))]
    tensors += [torch.quantize_per_tensor(dense, 0.1, 3, torch.qint8)]
    tensors += [torch.quantize_per_channel(dense, torch.tensor([0.1, 0.3]), torch.tensor([0, 1]), 0, torch.quint8)]
    torch.testing.assert_close(again(tensors), tensors, rtol=0, atol=0)


def test_allowing_a_dataclass_also_allows_the_classes_of_its_fields():
    box = Box({"low": [Corner((1, 2))]})
    assert repr(again(box, Box)) == repr(box)
    with pytest.raises(NoData, match="Box' is not allowed in a message"):
        again(box, Corner)


def test_decoding_an_object_runs_no_constructor():
    sent = encode(Loud("once"))
    assert Decoder(Loud).decode(sent).text == "once" and Loud.made == ["once"]


def test_errors_keep_their_class_or_its_nearest_known_base():
    sent = UserError("no", "seed"), WorkerFailed("late", "trace"), Killed(host_s=2.0)
    for error, found in zip(sent, again(sent, TwinclockError), strict=True):
        assert (type(found), str(found), vars(found)) == (type(error), str(error), vars(error))
    of_a_user = message(["error", ["mine.Bad", "harness.errors.UserError"], "bad", {}])
    assert type(Decoder(TwinclockError).decode(of_a_user)) is UserError


@pytest.mark.parametrize("value", [print, Box, torch.nn.ReLU(), torch.ones(1, device="meta"), np.array([print])])
def test_values_that_are_not_plain_data_cannot_be_encoded(value):
    with pytest.raises(NoData, match="cannot be sent"):
        encode([value])


@pytest.mark.parametrize(
    "content",
    [
        b"",
        pickle.dumps([1]),
        encode(torch.ones(4))[:-1],
        message(["object", "this.Zen", {}]),
        message(["object", f"{__name__}.Box", {"corners": None, "__class__": 1}]),
        message(["error", ["builtins.SystemExit"], "", {}]),
        message(["constant", "torch.load"]),
        message(["ndarray", "O", [1], [0, 8]], bytes(8)),
        message(["tensor", "torch.int8", [9], [0, 8]], bytes(8)),
        message(["aside", 0]),
        struct.pack("<q", 10**5) + b"[" * 10**5,
    ],
    ids=range(11),
)
def test_bytes_that_are_not_a_valid_message_are_refused(content):
    with pytest.raises(NoData):
        Decoder(Box, TwinclockError).decode(content)
    assert "this" not in sys.modules
