"""Reads the rows of a worker's batches, which algorithms and losses request with `problem.rows_of(samples)`.

Algorithms get sample indices on their device, and slice them into micro-batches freely. The memory address of a slice
identifies its batch and its offset. So the host knows the slice's indices, without a copy from the device, and its
position in the run:

    rows <- gather(indices), with the global generators seeded by (seed, position)

The rows do not depend on which process reads them, or when. Loader processes prefetch the same slices of the next
batches as were read of the last batch. If the algorithm asks for other slices, it waits longer, but gets the correct
rows.

A generator that the dataset keeps itself is seeded too, if a dry run draws from it. Samples that an algorithm has
chosen or copied itself have no position, so their augmentation draws from the rank's or the client's random stream.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import torch

from harness.core.contract.loading import Loaders, RowRequest
from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.core.worker.samples.index_sampler import IndexSampler
from harness.environment.torch_private import tree_map
from harness.problems.base import Problem
from harness.problems.batch import move_to_device
from harness.sampling.streaming import ROWS
from harness.state.random_streams import RandomStream

REMEMBERED = 256  # how many batches an algorithm may take before it reads the first of them
AHEAD = "data/prefetched"  # the metric for the fraction of prefetched reads


class SliceRead(NamedTuple):
    """One read of a slice of a batch.

    Args:
        first: the offset of the slice, in the batch or in the worker's sample order.
        repetition: how often these samples of this batch have been read before, as for several views of an image.
    """

    first: int
    size: int
    repetition: int


@dataclass
class _Batch:
    """A batch that the algorithm has been given. `position` is None if the algorithm has chosen the samples itself."""

    samples: torch.Tensor  # the indices, on the worker's device
    on_host: torch.Tensor | None  # the same indices on the host; None if `samples` are there
    position: int | None
    read: list[SliceRead] = field(default_factory=list)  # the slices that have been read, with offsets in the batch


class _Prefetcher:
    """Asks a worker's loader processes for rows before they are read. Every request is taken or cancelled once.

    Args:
        find_indices: returns the sample indices on the host, given a position in the order and a size.
        find_stream: returns the random stream that augments a read.
    """

    def __init__(
        self,
        loaders: Loaders,
        find_indices: Callable[[int, int], torch.Tensor],
        find_stream: Callable[[SliceRead], RandomStream | None],
    ) -> None:
        self._loaders = loaders
        self._find_indices = find_indices
        self._find_stream = find_stream
        self._requested: dict[SliceRead, RowRequest] = {}
        self._counts: Counter[bool] = Counter()  # the number of reads, keyed by whether they were prefetched

    def request(self, batches: list[tuple[int, int]], last: _Batch) -> None:
        """Request the same slices of these batches as were read of the last batch, and cancel other requests."""
        positions = [position for position, size in batches if size == len(last.samples)]
        upcoming = [part._replace(first=position + part.first) for position in positions for part in last.read]
        for part in self._requested.keys() - upcoming:
            self._requested.pop(part).cancel()
        for part in upcoming:
            if part not in self._requested:
                indices = self._find_indices(part.first, part.size)
                self._requested[part] = self._loaders.request(indices, self._find_stream(part))

    def take_rows(
        self, part: SliceRead, indices: torch.Tensor, stream: RandomStream | None
    ) -> tuple[torch.Tensor, ...]:
        """Wait for the rows of a read, and request them first if they were not prefetched."""
        self._counts[part in self._requested] += 1
        request = self._requested.pop(part, None) or self._loaders.request(indices, stream)
        return request.rows()

    def close(self) -> float:
        """Cancel the unused requests, and return the fraction of reads that were prefetched."""
        while self._requested:
            self._requested.popitem()[1].cancel()
        return self._counts[True] / max(1, self._counts.total())


class WorkerReader:
    """Reads the rows of one worker's batches. All that it remembers is its recent batches, and the reads of each.

    Attributes:
        is_on: False if no reader is needed, since the problem just indexes tensors on the worker's device.
    """

    def __init__(self, place: Place, program: Program, indices: IndexSampler) -> None:
        self._place = place
        self._indices = indices
        self._settings = program.loader
        self._seed = program.seed
        problem = self._problem = program.problem
        is_whole = program.division is None  # False for a divided stream, whose loaders feed the `StreamShare` instead
        has_loaders = is_whole and bool(self._settings.num_workers) and not program.why_no_loaders(place.num_workers)
        self._prefetcher: _Prefetcher | None = None
        if is_whole and place.loaders is not None:
            self._prefetcher = _Prefetcher(place.loaders, self._find_host_indices, self._stream)
        # Whether reading is off a simulated clock, since simulated loaders are assumed to keep up.
        self._is_hidden = has_loaders and self._prefetcher is None
        # Whether rows are read on the host and then moved. `loss_reads` names tensors that are on the device already.
        self._on_host = problem.has_rows and (has_loaders or not problem.loss_reads)
        self._may_augment = problem.has_rows and problem.may_augment
        self.is_on = self._on_host or self._may_augment
        self._recent: deque[_Batch] = deque(maxlen=REMEMBERED)  # the newest comes first

    def note(self, samples: torch.Tensor, position: int, following: Iterable[tuple[int, int]]) -> None:
        """Register a batch of the worker's sample order, and start to prefetch the following batches.

        Args:
            following: the positions and sizes of the next batches, as far as they are known.
        """
        if self._prefetcher is not None and self._recent:
            ahead = islice(following, self._settings.num_workers * self._settings.prefetch_factor)
            self._prefetcher.request([(position, len(samples)), *ahead], self._recent[0])
        on_host = None if samples.device.type == "cpu" else self._find_host_indices(position, len(samples))
        self._recent.appendleft(_Batch(samples, on_host, position))

    def note_chosen(self, samples: torch.Tensor, on_host: torch.Tensor | None) -> None:
        """Register samples that the algorithm has chosen itself, with their host copy if they are on a GPU."""
        if self.is_on:
            self._recent.appendleft(_Batch(samples, on_host, None))

    def rows(self, problem: Problem, samples: torch.Tensor) -> tuple[torch.Tensor, ...] | None:
        """Return the rows of some samples on their device; None if `samples` is not a slice of a recent batch."""
        location = self._locate_in_batch(samples) if problem is self._problem else None
        if location is None:
            return None
        batch, first = location
        size = samples.numel()
        repetition = sum(earlier.first == first and earlier.size == size for earlier in batch.read)
        part = SliceRead(first, size, repetition)
        if batch.position is not None:
            batch.read.append(part)
            part = part._replace(first=batch.position + first)  # from here on, the offset is in the worker's order
        stream = None if batch.position is None else self._stream(part)
        if not self._on_host:
            return problem.read(samples, stream)
        indices = samples if batch.on_host is None else batch.on_host[first : first + part.size]
        is_hidden = self._is_hidden and self._place.clock.kind == "virtual"
        with self._place.clock.paused() if is_hidden else self._place.waiting_for_data():
            if self._prefetcher is not None and batch.position is not None:
                rows = self._prefetcher.take_rows(part, indices, stream)
            else:
                rows = problem.read(samples if problem.loss_reads else indices, stream)
        if samples.device.type == "cpu":
            return rows
        return tree_map(partial(move_to_device, device=samples.device, pinned=self._settings.pin_memory), rows)

    def readings(self) -> list[int]:
        """Return the number of reads of each recent batch, for `forget`."""
        return [len(batch.read) for batch in self._recent]

    def forget(self, readings: list[int]) -> None:
        """Forget the reads since a call of `readings`, so that repeating them gives the same rows."""
        for batch, count in zip(self._recent, readings, strict=True):
            del batch.read[count:]

    def close(self) -> None:
        """Cancel unused prefetch requests, and record the fraction of reads that were prefetched."""
        if self._prefetcher is not None:
            self._place.measures[AHEAD] = [self._prefetcher.close()]

    def _locate_in_batch(self, samples: Any) -> tuple[_Batch, int] | None:
        """Return the batch of which `samples` is a view, and the view's offset in it."""
        if self._recent and type(samples) is torch.Tensor and samples.dim() == 1 and samples.is_contiguous():
            if samples is self._recent[0].samples:
                return self._recent[0], 0
            address = samples.data_ptr()
            for batch in self._recent:
                first = (address - batch.samples.data_ptr()) // samples.itemsize
                if 0 <= first <= len(batch.samples) - len(samples) and samples.dtype == batch.samples.dtype:
                    return batch, first
        return None

    def _find_host_indices(self, position: int, size: int) -> torch.Tensor:
        return self._indices.order(self._problem.num_samples).on_host.rows(position, position + size)

    def _stream(self, part: SliceRead) -> RandomStream | None:
        """Return the random stream that augments one read. If workers share an order, data servers use the same one."""
        if not self._may_augment or self._indices.seed_by == "rank":
            return None
        order = self._indices.key_of_order
        extra_keys = (part.repetition, *order) if part.repetition or order else ()
        return RandomStream(self._seed, ROWS, part.first, *extra_keys)
