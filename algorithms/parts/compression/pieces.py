"""Compresses a vector piece by piece: the messages of the pieces are joined, and errors are fed back in place.

For methods that work on tensors, such as `bins` and `block_top_k`, a piece is a tensor of the model. Methods that work
on the whole vector, such as `sign` and `top_k`, cut only large vectors into pieces (`buckets.py`). Each piece then has
its own scale, or its own k entries, and no temporary tensor has the size of the model.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import prod
from typing import override

import torch
import torch.distributed as dist

from algorithms.parts.compression.averaging import Averaging, CollectiveAveraging
from algorithms.parts.compression.buckets import InBuckets, count_elements, cut_shapes, is_large
from algorithms.parts.compression.compressor import LossyCompressor
from algorithms.parts.compression.error_feedback import Sender
from algorithms.parts.sums import find_sum_dtype
from harness.core.worker import Worker
from harness.rules import UpToOne

GATHERED_BYTES = 2**31  # a bucket is full when the messages of all workers have this size
SAMPLE = 2**20  # the bytes per element are estimated from the message of a vector with this many elements


@dataclass(frozen=True)
class Piecewise(LossyCompressor):
    """The base class of compressors that encode one piece at a time. Only large vectors are cut into several."""

    @abstractmethod
    def _num_bytes(self, piece: torch.Tensor) -> int:
        """Return the size in bytes of a piece's message."""

    @abstractmethod
    def _encode(self, piece: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return the message of a piece."""

    @abstractmethod
    def _decode(self, message: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        """Decode a piece from its message, in the shape of `template`."""

    def _add_(self, total: torch.Tensor, message: torch.Tensor, template: torch.Tensor, alpha: int = 1) -> None:
        """Add `alpha` times the decoded message to `total`, whose dtype may be wider than that of `template`."""
        total.add_(self._decode(message, template), alpha=alpha)

    def _decode_mean(self, messages: torch.Tensor, template: torch.Tensor) -> torch.Tensor:
        """Decode messages of shape (workers, bytes) and return their mean, summed in at least float32."""
        total = torch.zeros_like(template, dtype=find_sum_dtype(template.dtype))
        for message in messages:
            self._add_(total, message, template)
        return total.div_(len(messages))

    def _is_whole(self, size: int, group: dist.ProcessGroup | None = None) -> bool:
        """Return whether a vector of this size is compressed as a single piece."""
        return size > 0 and not is_large(size, group)

    def _list_pieces(self, size: int, shapes: Sequence[torch.Size] | None = None) -> Sequence[torch.Size]:
        """Return the shapes of a vector's pieces. `shapes` are the tensors in the vector, if they are known."""
        return cut_shapes(size)

    @property
    def _of_pieces(self) -> Piecewise:
        """The compressor for each piece of a vector that is too large to be compressed at once."""
        return self

    @property
    def _decay(self) -> float:
        """The factor by which the residual of error feedback is multiplied before each message."""
        return 1.0

    @override
    def num_bytes(self, vector: torch.Tensor) -> int:
        if self._is_whole(len(vector)):
            return self._num_bytes(vector)
        return sum(map(self._num_bytes, _view_pieces(vector, self._list_pieces(len(vector)))))

    @override
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        if self._is_whole(len(vector)):
            return self._encode(vector, generator)
        pieces = _view_pieces(vector, self._list_pieces(len(vector)))
        return _join_messages([self._of_pieces._encode(piece, generator) for piece in pieces], vector)

    @override
    def _encode_as_declared(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        if _overrides_public_method(self):
            return super()._encode_as_declared(vector, generator)
        return self.encode(vector, generator)  # no size check: it would cut the vector again, and cost simulated time

    @override
    def decode(self, message: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
        if self._is_whole(len(like)):
            return self._decode(message, like)
        return self._decode_pieces(message, like, self._list_pieces(len(like)))

    def _decode_pieces(
        self, message: torch.Tensor, template: torch.Tensor, shapes: Sequence[torch.Size]
    ) -> torch.Tensor:
        """Decode the joined messages of pieces with these shapes."""
        vector = torch.empty_like(template)
        pieces = _view_pieces(vector, shapes)
        for piece, part in zip(pieces, _split_messages(self, message, pieces), strict=True):
            piece.copy_(self._of_pieces._decode(part, piece))
        return vector

    @override
    def sender(self, generator: torch.Generator) -> Sender:
        return PieceSender(self, generator)

    @override
    def make_sender_for(
        self, shapes: Sequence[torch.Size], generator: torch.Generator, group: dist.ProcessGroup | None
    ) -> Sender:
        size = count_elements(shapes)
        if self._is_whole(size, group) or _overrides_public_method(self):
            return self.sender(generator)
        return PieceSender(self, generator, self._list_pieces(size, shapes))

    @override
    def _build_mean(self, shapes: Sequence[torch.Size], worker: Worker, group: dist.ProcessGroup | None) -> Averaging:
        if self._is_whole(count_elements(shapes), group) or _overrides_public_method(self):
            return super()._build_mean(shapes, worker, group)
        gathered_bytes = self.num_bytes(torch.empty(SAMPLE, device="meta")) * dist.get_world_size(group)
        size = GATHERED_BYTES * SAMPLE // gathered_bytes  # the elements whose gathered messages fill a bucket
        pieces = self._list_pieces(count_elements(shapes), shapes)
        return InBuckets(pieces, size, lambda bucket: MeanOfPieces(self, bucket, worker.generator, group))


@dataclass(frozen=True)
class PerTensor(Piecewise):
    """A compressor whose pieces are the tensors of the model. Algorithms that use send/recv pass only a flat vector.

    Args:
        error_decay: beta, the decay of the residual in error feedback: e <- beta e + x; send Q(e); e <- e - Q(e).
    """

    error_decay: UpToOne

    @override
    def _is_whole(self, size: int, group: dist.ProcessGroup | None = None) -> bool:
        return False

    @override
    def _list_pieces(self, size: int, shapes: Sequence[torch.Size] | None = None) -> Sequence[torch.Size]:
        return cut_shapes(size) if shapes is None else shapes

    @property
    @override
    def _decay(self) -> float:
        return self.error_decay


class PieceSender(Sender):
    """Encodes a sequence of vectors piece by piece, and updates the residual in place.

    Args:
        pieces: the shapes of the pieces; None to cut vectors as `encode` does.
    """

    _compressor: Piecewise

    def __init__(
        self, compressor: Piecewise, generator: torch.Generator, pieces: Sequence[torch.Size] | None = None
    ) -> None:
        super().__init__(compressor, generator, compressor.error_feedback, compressor._decay)
        self._pieces = pieces

    @override
    def encode(self, vector: torch.Tensor) -> torch.Tensor:
        compressor = self._compressor
        shapes = self._pieces
        if shapes is None and (compressor._is_whole(len(vector)) or _overrides_public_method(compressor)):
            return super().encode(vector)
        corrected = vector if self.feedback is None else self.feedback.add_(vector)
        messages = []
        for piece in _view_pieces(corrected, compressor._list_pieces(len(vector)) if shapes is None else shapes):
            messages.append(compressor._of_pieces._encode(piece, self._generator))
            if self.feedback is not None:
                compressor._of_pieces._add_(piece, messages[-1], piece, alpha=-1)  # the residual keeps what is not sent
        return _join_messages(messages, vector)

    @override
    def decode(self, message: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
        if self._pieces is None:
            return super().decode(message, like)
        return self._compressor._decode_pieces(message, like, self._pieces)


class MeanOfPieces(CollectiveAveraging):
    """Averages vectors by all-gathering one message per worker, and decoding the messages piece by piece.

    Args:
        pieces: the shapes of the pieces, in their order in the vector.
    """

    stateful = ("_sender",)

    def __init__(
        self,
        compressor: Piecewise,
        pieces: Sequence[torch.Size],
        generator: torch.Generator,
        group: dist.ProcessGroup | None,
    ) -> None:
        super().__init__(group)
        self._compressor = compressor._of_pieces
        self._pieces = pieces
        self._sender = PieceSender(compressor, generator, pieces)

    @override
    def _run(self, vector: torch.Tensor, async_op: bool) -> Iterator[dist.Work | None]:
        message = self._sender.encode(vector)
        messages = message.new_empty(dist.get_world_size(self._group), len(message))
        yield dist.all_gather(list(messages), message, group=self._group, async_op=async_op)
        pieces = _view_pieces(vector, self._pieces)
        for piece, part in zip(pieces, _split_messages(self._compressor, messages, pieces), strict=True):
            piece.copy_(self._compressor._decode_mean(part, piece))


def _overrides_public_method(compressor: Piecewise) -> bool:
    """Return whether a user's subclass overrides a public method, which must then get whole vectors."""
    names = "num_bytes", "encode", "decode", "sender"
    return any(getattr(type(compressor), name) is not getattr(Piecewise, name) for name in names)


def _view_pieces(vector: torch.Tensor, shapes: Sequence[torch.Size]) -> list[torch.Tensor]:
    """Return views of a vector's pieces in their shapes, leaving out empty pieces."""
    shapes = [shape for shape in shapes if prod(shape)]
    sizes = [prod(shape) for shape in shapes]
    parts = vector.split(sizes) if sizes else ()
    return [part.view(shape) for part, shape in zip(parts, shapes, strict=True)]


def _split_messages(compressor: Piecewise, message: torch.Tensor, pieces: list[torch.Tensor]) -> Sequence[torch.Tensor]:
    """Split messages along their last dimension into one message per piece."""
    if not pieces:
        return ()
    return message.split([compressor._num_bytes(piece) for piece in pieces], dim=-1)


def _join_messages(messages: list[torch.Tensor], vector: torch.Tensor) -> torch.Tensor:
    return torch.cat(messages) if messages else vector.new_empty(0, dtype=torch.uint8)
