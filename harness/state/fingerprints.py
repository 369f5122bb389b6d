"""Tells whether a value has changed, without keeping a copy of it."""

import inspect
import io
import threading
import zlib
from collections.abc import Collection
from typing import Any

import numpy as np
import torch
from torch.utils.data import Dataset
from torch.utils.hooks import RemovableHandle

from harness.state.lazy_copies import is_ordinary
from harness.state.script_pickler import ScriptPickler

_WITHOUT_STATE = (io.IOBase, type(threading.Lock()), type(threading.RLock()), RemovableHandle, Dataset, np.memmap)


def take_fingerprint(value: Any, elsewhere: Collection[int] = ()) -> int:
    """Return a number that changes when the value does. It holds only in this process.

    Args:
        elsewhere: the ids of objects that are watched separately. Changes inside them do not count here.
    """
    if type(value) in (type(None), bool, int, float, str):
        return hash(repr(value))
    stream = io.BytesIO()
    try:
        _Pickler(stream, elsewhere).dump(value)
    except Exception:  # pickling runs the user's code, and fails on objects such as connections
        return id(value)
    return hash(stream.getvalue())


class _Pickler(ScriptPickler):
    def __init__(self, stream: io.BytesIO, elsewhere: Collection[int]) -> None:
        super().__init__(stream)
        self._elsewhere = elsewhere

    def reducer_override(self, value: Any) -> Any:
        """Pickle tensors, generators and objects whose changes do not count as a short text: `str, (text,)`."""
        if id(value) in self._elsewhere or isinstance(value, _WITHOUT_STATE):
            return str, (id(value),)
        if inspect.isgenerator(value):  # it cannot be pickled, but its variables show how far it has come
            variables = inspect.getgeneratorlocals(value).values()
            numbers = [number for number in variables if isinstance(number, int | float)]
            return str, (f"{inspect.getgeneratorstate(value)} {numbers}",)
        if isinstance(value, torch.Generator):
            value = value.get_state()
        if not is_ordinary(value):  # anything but a plain dense tensor is pickled as usual
            return super().reducer_override(value)
        # NumPy gets a copy, since a tensor that NumPy has seen can no longer be copied lazily (lazy_copies.py).
        values = torch.empty(value.numel(), dtype=value.dtype, device="cpu").copy_(value.detach().flatten())
        return str, (f"{value.dtype} {value.shape} {zlib.crc32(values.view(torch.uint8).numpy().data)}",)
