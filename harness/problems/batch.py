"""A batch is either sample indices, whose rows the worker reads, or the rows themselves, from a data server."""

from __future__ import annotations  # else a field's annotation would resolve its lazy import

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import torch

from harness.environment.torch_private import tree_map
from harness.state.batch_objects import ObjectRow, refuse_objects
lazy from harness.problems.base import Problem


@dataclass(frozen=True)
class Batch:
    """Samples whose rows came from a data server. Algorithms can use a `Batch` like a tensor of indices."""

    problem: Problem
    rows: tuple[torch.Tensor, ...]  # the result of `problem.gather`
    size: int  # the number of samples

    def __len__(self) -> int:
        return self.size

    def tensor_split(self, parts: int) -> list[Batch]:
        """Cut the batch as torch cuts a tensor: sizes differ by one at most, larger pieces come first."""
        batches = []
        start = 0
        for part in range(parts):
            stop = start + self.size // parts + (part < self.size % parts)
            batches.append(Batch(self.problem, self.problem.part(self.rows, start, stop), stop - start))
            start = stop
        return batches


Samples = torch.Tensor | Batch  # int32 or int64 indices, shape (batch,), or rows
Layout = list[tuple[tuple[int, ...], torch.dtype]]  # shapes and dtypes of rows


class RowReader(Protocol):
    """The object that reads a worker's batches; see harness/core/worker/samples/reader.py."""

    def rows(self, problem: Problem, samples: torch.Tensor) -> tuple[torch.Tensor, ...] | None:
        """Return the rows of some samples; None if they are not part of a batch that the worker has been given."""

    def readings(self) -> list[int]:
        """Return the counts of the reads so far, which `forget` can restore."""

    def forget(self, readings: list[int]) -> None:
        """Reset the counts of reads to an earlier result of `readings`, so that later reads repeat the augmentation."""


_thread = threading.local()


@contextmanager
def read_by(reader: RowReader) -> Iterator[None]:
    """Let a reader answer the calling thread's `Problem.rows_of` until the context ends."""
    before = getattr(_thread, "reader", None)
    _thread.reader = reader
    try:
        yield
    finally:
        _thread.reader = before


def rows_from_reader(problem: Problem, samples: torch.Tensor) -> tuple[torch.Tensor, ...] | None:
    """Return the samples' rows from the calling thread's reader; None if no reader has them."""
    reader: RowReader | None = getattr(_thread, "reader", None)
    return None if reader is None else reader.rows(problem, samples)


def read_rows(problem: Problem, samples: torch.Tensor) -> tuple[torch.Tensor, ...]:
    """Return the samples' rows on their device, from the calling thread's reader if that reader has them."""
    rows = rows_from_reader(problem, samples)
    if rows is not None:
        return rows
    if not getattr(samples, "is_cuda", False) or problem.loss_reads or problem.is_fake:
        return problem.gather(samples)  # the data are on the device of the indices; else they are gathered on the CPU
    return tree_map(partial(move_to_device, device=samples.device, pinned=False), problem.gather(samples.cpu()))


def move_to_device(value: Any, device: torch.device, pinned: bool = True) -> Any:
    """Move a row to a device, and return other values unchanged. Copies from pinned memory do not block."""
    if not isinstance(value, torch.Tensor):
        return value.to(device) if isinstance(value, ObjectRow) else value
    if pinned and device.type == "cuda" and value.device.type == "cpu" and value.layout == torch.strided:
        return value.pin_memory().to(device, non_blocking=True)
    return value.to(device)


@contextmanager
def previewing() -> Iterator[None]:
    """Read rows in this context with the same augmentation as their next read. Normally each read draws its own."""
    reader: RowReader | None = getattr(_thread, "reader", None)
    readings = reader.readings() if reader else []
    yield
    if reader:
        reader.forget(readings)


def packed(rows: tuple[torch.Tensor, ...]) -> torch.Tensor:
    """Return the rows as one message on the CPU, uint8, shape (bytes,)."""
    refuse_objects(rows)
    order = _order_by_itemsize([row.dtype for row in rows])  # the largest dtypes come first, so that all are aligned
    return torch.cat([rows[place].contiguous().view(-1).view(torch.uint8) for place in order]).cpu()


def message_bytes(layout: Layout) -> int:
    """Return the size in bytes of a message with rows of this layout."""
    return sum(_count_bytes(shape, dtype) for shape, dtype in layout)


def unpacked(message: torch.Tensor, layout: Layout) -> tuple[torch.Tensor, ...]:
    """Return the rows of a message, as views into it."""
    rows: dict[int, torch.Tensor] = {}
    begin = 0
    for place in _order_by_itemsize([dtype for _, dtype in layout]):
        shape, dtype = layout[place]
        end = begin + _count_bytes(shape, dtype)
        rows[place] = message[begin:end].view(dtype).view(shape)
        begin = end
    return tuple(rows[place] for place in range(len(layout)))


def _order_by_itemsize(dtypes: list[torch.dtype]) -> list[int]:
    return sorted(range(len(dtypes)), key=lambda place: -dtypes[place].itemsize)


def _count_bytes(shape: tuple[int, ...], dtype: torch.dtype) -> int:
    return torch.Size(shape).numel() * dtype.itemsize
