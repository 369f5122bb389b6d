"""Gathers unsharded parameters for the workers that request them, a few at a time, from the shards of all workers.

Workers proceed in rounds. In each round, every worker requests a bucket of consecutive parameters, or reports that it
is done. Each requested bucket is then all-reduced. So workers may run different batches, or none, and use parameters in
any order.

A worker fills the elements that it does not hold with -inf, and the reduction takes the maximum. Unlike a sum, that is
exact however many workers hold an element.
"""

import io
import math
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch.distributed import ReduceOp

from harness.core.contract.place import Place
from harness.state.pieces import Piece

Shards = Mapping[str, Sequence[Piece]]  # a worker's pieces of each parameter, by name

POLL_S = 0.1  # the interval between checks for a request to stop the run
BUCKET_BYTES = 2**25  # the largest bucket of several parameters; also capped at a quarter of a worker's shard
ALIGNED = 64  # parameters start at multiples of this many elements, since some kernels refuse unaligned tensors
# the requests that a worker can make instead of a bucket's index
_DONE = -2
_STOP = -1


class Abandoned(BaseException):
    """Ends an evaluation on all workers when the run must stop. As a BaseException, it passes a model's handlers."""


class Gathering:
    """One worker's side of the gathering. All workers call the collectives in the same order, and `finish` last.

    Args:
        likes: a tensor with the shape and dtype of each parameter, in the same order on all workers.
        device: the device on which the unsharded parameters are returned.
        should_stop: returns whether to abandon the rounds. The default, `bool`, always returns False.
    """

    def __init__(
        self,
        place: Place,
        likes: Mapping[str, torch.Tensor],
        shards: Shards,
        device: torch.device,
        should_stop: Callable[[], bool] = bool,
    ) -> None:
        self._place = place
        self.likes = likes
        self._shards = shards
        self._device = device
        shard_bytes = sum(template.nbytes for template in likes.values()) // place.num_workers
        self._buckets = _group_into_buckets(likes, min(BUCKET_BYTES, shard_bytes // 4))
        # For each parameter, the index of its bucket.
        self._numbers = {name: number for number, names in enumerate(self._buckets) for name in names}
        self._unused: dict[str, torch.Tensor] = {}  # the parameters of the last bucket that have not been handed out
        self._should_stop = should_stop
        self._poll_s = 0.0  # the host time at which `should_stop` is asked again

    def whole(self, name: str) -> torch.Tensor:
        """Return a new tensor with all values of a parameter, gathered from its shards.

        Raises:
            Abandoned: if `should_stop` is true on any worker.
        """
        if time.perf_counter() >= self._poll_s:
            self._poll_s = time.perf_counter() + POLL_S
            if self._should_stop():
                self._run_round(_STOP)  # raises `Abandoned` on all workers
        if self._count_held(name) == self.likes[name].numel():  # this worker has all of it, and needs no round
            _, views = self._fill_buffer([name])
            return views[name]
        if name not in self._unused:
            self._run_round(self._numbers[name])
        return self._unused.pop(name)

    def finish(self) -> None:
        """Keep serving shards to the other workers, until all of them are done."""
        while self._run_round(_DONE):
            pass

    def summed(self, values: Sequence[float]) -> list[float]:
        """Return the sums of some numbers over all workers."""
        self.finish()  # other workers may still need this one's shards before they get here
        return self._all_reduce_(torch.tensor(values, dtype=torch.float64), ReduceOp.SUM).tolist()

    def averaged(self) -> tuple[Shards, float]:
        """Return this worker's CPU shards of the replicas' mean, and the replicas' mean squared distance from it."""
        means = {}
        squared_distance = 0.0  # this worker's part of the result
        held_by_all = self.summed(list(map(self._count_held, self.likes)))
        for (name, template), num_held in zip(self.likes.items(), held_by_all, strict=True):
            pieces = self._shards.get(name, ())  # `piece.of(tensor)` is the piece's slice of an unsharded tensor
            num_replicas = num_held / max(1, template.numel())  # how many workers hold each element
            # The mean is maximum + mean(replica - maximum). That is exact for equal replicas, also in 16 bits.
            maximum = self._all_reduce_(self._fill_buffer([name])[0], ReduceOp.MAX).view(template.shape)
            differences = torch.zeros_like(maximum, dtype=torch.promote_types(template.dtype, torch.float32))
            for piece in pieces:
                piece.of(differences).copy_(piece.values).sub_(piece.of(maximum))
            mean = self._all_reduce_(differences, ReduceOp.SUM).div_(num_replicas).add_(maximum)
            for piece in pieces:
                squares = (piece.values.to(self._device) - piece.of(mean)).abs().square_()
                squared_distance += float(squares.sum(dtype=torch.float64)) / num_replicas
            dtype = template.dtype
            means[name] = [Piece(piece.offsets, piece.of(mean).to("cpu", dtype, copy=True)) for piece in pieces]
        return means, self.summed([squared_distance])[0]

    def _run_round(self, request: int) -> bool:
        """Take part in one round, keep the requested bucket in `_unused`, and return whether any worker wanted one."""
        requests = torch.zeros(self._place.num_workers, dtype=torch.int64)
        self._unused = {}
        requests[self._place.rank] = request  # all other entries are 0, so the sum below gathers the requests
        requested = set(self._all_reduce_(requests, ReduceOp.SUM).tolist()) - {_DONE}
        if _STOP in requested:
            raise Abandoned
        for bucket_index in sorted(requested):
            flat, views = self._fill_buffer(self._buckets[bucket_index])
            self._all_reduce_(flat, ReduceOp.MAX)
            if bucket_index == request:
                self._unused = views
            del flat, views  # frees a bucket that only other workers need, before the next is allocated
        return bool(requested)

    def _count_held(self, name: str) -> int:
        """Return how many elements of a parameter this worker holds."""
        return sum(piece.values.numel() for piece in self._shards.get(name, ()))

    def _fill_buffer(self, names: Sequence[str]) -> tuple[torch.Tensor, dict[str, torch.Tensor]]:
        """Return a flat buffer with this worker's pieces of some parameters, -inf elsewhere, and a view for each."""
        sizes = [self.likes[name].numel() for name in names]
        padded = [math.ceil(size / ALIGNED) * ALIGNED for size in sizes[:-1]] + sizes[-1:]  # the last needs no padding
        flat = torch.empty(sum(padded), dtype=self.likes[names[0]].dtype, device=self._device)
        _view_as_real(flat).fill_(-math.inf)
        parts = zip(names, flat.split(padded), sizes, strict=True)
        views = {name: part[:size].view(self.likes[name].shape) for name, part, size in parts}
        for name, view in views.items():
            for piece in self._shards.get(name, ()):
                piece.of(view).copy_(piece.values)
        return flat, views

    def _all_reduce_(self, tensor: torch.Tensor, operation: Any) -> torch.Tensor:
        self._place.all_reduce_aside(_view_as_real(tensor), operation)
        return tensor


def from_all_workers(place: Place, tensors: Mapping[str, torch.Tensor]) -> list[dict[str, torch.Tensor]]:
    """All-gather a few small CPU tensors, and return each worker's in the order of ranks."""
    torch.save(dict(tensors), file := io.BytesIO())
    payload = bytearray(file.getbuffer() if tensors else b"")
    lengths = torch.zeros(place.num_workers, dtype=torch.int64)
    lengths[place.rank] = len(payload)
    place.all_reduce_aside(lengths, ReduceOp.SUM)
    joined = torch.zeros(int(lengths.sum()), dtype=torch.uint8)
    parts = joined.split(lengths.tolist())
    if payload:
        parts[place.rank].copy_(torch.frombuffer(payload, dtype=torch.uint8))
    place.all_reduce_aside(joined, ReduceOp.SUM)  # the sum gathers, since each worker leaves the others' parts zero
    return [torch.load(io.BytesIO(part.numpy().tobytes()), weights_only=True) if len(part) else {} for part in parts]


def _group_into_buckets(templates: Mapping[str, torch.Tensor], most_bytes: int) -> list[list[str]]:
    """Group consecutive parameters of one dtype into buckets of at most `most_bytes`; a larger one stays alone."""
    buckets = list[list[str]]()
    bucket_bytes = 0
    dtype = None
    for name, template in templates.items():
        if template.dtype != dtype or bucket_bytes + template.nbytes > most_bytes:
            buckets.append([])
            bucket_bytes = 0
            dtype = template.dtype
        buckets[-1].append(name)
        bucket_bytes += template.nbytes
    return buckets


def _view_as_real(tensor: torch.Tensor) -> torch.Tensor:
    return torch.view_as_real(tensor) if tensor.is_complex() else tensor
