"""Saves the model of an algorithm that has no `NamedState`, from the snapshots that would be evaluated.

Each rank writes a snapshot. Rank 0 memory-maps the snapshots, and averages or joins them one parameter at a time.
"""

import ctypes
import mmap
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

import torch

from harness.core.checkpoints.files import readable, writable
from harness.core.checkpoints.writing import note_of
from harness.state.buffers import Buffers, joined_buffers
from harness.state.parameters import Slot
from harness.state.statistics import StatisticNames


class Snapshot(NamedTuple):
    """A rank's flat parameters and changed buffers. The other fields are as in an `Observation`."""

    values: torch.Tensor
    part: torch.Tensor | None
    buffers: Buffers
    shard_size: int | None = None
    statistics: StatisticNames = MappingProxyType({})


def leave(folder: Path, rank: int, snapshot: Snapshot) -> None:
    """Write a rank's snapshot for rank 0."""
    with writable(path := note_of(folder, "snapshot", rank)), path.open("wb") as file:
        torch.save(list(snapshot._replace(buffers=dict(snapshot.buffers), statistics=dict(snapshot.statistics))), file)


def collected(folder: Path, num_ranks: int) -> list[Snapshot]:
    """Return the snapshots that the ranks have written. For an ensemble, return only the first member."""
    snapshots = []
    for path in filter(Path.exists, (note_of(folder, "snapshot", rank) for rank in range(num_ranks))):
        with readable(path):
            snapshots.append(Snapshot(*torch.load(path, weights_only=True, mmap=True)))
    if snapshots and snapshots[0].values.ndim == 2:  # an ensemble's values have the shape (members, parameters)
        return [snapshots[0]._replace(values=snapshots[0].values[0])]
    return snapshots


def buffers_of(snapshots: Sequence[Snapshot], are_replicas: bool) -> Buffers:
    """Return the buffers of the run's model; see `joined_buffers`."""
    shard_sizes = [snapshot.shard_size for snapshot in snapshots]
    statistics = {name: mean for snapshot in snapshots for name, mean in snapshot.statistics.items()}
    return joined_buffers([snapshot.buffers for snapshot in snapshots], statistics, are_replicas, shard_sizes)


def parameters_of(snapshots: Sequence[Snapshot], layout: Sequence[Slot]) -> Iterator[tuple[str, torch.Tensor]]:
    """Yield the name and value of each parameter. Each element is averaged over the snapshots that hold it."""
    slices_by_snapshot = [{} if part is None else _slice_by_parameter(part, layout) for _, part, *_ in snapshots]
    for number, slot in enumerate(layout):  # a slot says where one parameter lies in the flat model
        pieces: list[tuple[slice | torch.Tensor, torch.Tensor]] = []  # (indices within the parameter, values)
        for (values, flat_indices, *_), slices in zip(snapshots, slices_by_snapshot, strict=True):
            if flat_indices is None:  # the snapshot has the whole model, and so all of this parameter
                pieces.append((slice(None), values[slot.start : slot.stop]))
            else:  # the snapshot is a shard, which has any number of slices of this parameter
                pieces += [(flat_indices[span] - slot.start, values[span]) for span in slices[number]]
        if pieces:
            yield slot.name, _average_pieces(pieces, slot.stop - slot.start).view(slot.shape)


def _average_pieces(pieces: Sequence[tuple[slice | torch.Tensor, torch.Tensor]], length: int) -> torch.Tensor:
    """Return the elementwise mean. It sums differences from one replica, so the mean of equal replicas is exact."""
    _, first_values = pieces[0]
    base = first_values.new_full((length,), torch.nan)  # for each element, the value in the last piece that has it
    differences = torch.zeros(length, dtype=torch.promote_types(base.dtype, torch.float32))
    counts = torch.zeros(length)
    for indices, values in pieces:
        base[indices] = values
        _release_pages(values)
    for indices, values in pieces:
        differences[indices] += values.to(differences.dtype) - base[indices]
        counts[indices] += 1
        _release_pages(values)
    return differences.div_(counts).add_(base).to(base.dtype)


def _release_pages(mapped: torch.Tensor) -> None:
    """Release the memory pages of a memory-mapped tensor. They are read from disk again on the next access."""
    start = mapped.data_ptr() // mmap.PAGESIZE * mmap.PAGESIZE  # `madvise` needs the start of a page
    if mapped.numel() and mapped.is_contiguous():
        length = mapped.data_ptr() + mapped.nbytes - start
        ctypes.CDLL(None).madvise(ctypes.c_void_p(start), ctypes.c_size_t(length), mmap.MADV_DONTNEED)


def _slice_by_parameter(part: torch.Tensor, layout: Sequence[Slot]) -> Mapping[int, list[slice]]:
    """Return the slices of a shard that belong to each parameter, by the parameter's index in `layout`."""
    ends = torch.tensor([slot.stop for slot in layout])
    # Find each element's parameter, and count how many elements in a row belong to the same one.
    numbers, counts = torch.bucketize(part, ends, right=True, out_int32=True).unique_consecutive(return_counts=True)
    slices = defaultdict(list)
    start = 0
    for number, count in zip(numbers.tolist(), counts.tolist(), strict=True):
        slices[number].append(slice(start, start + count))
        start += count
    return slices
