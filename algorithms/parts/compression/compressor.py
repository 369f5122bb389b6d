"""The base classes of the options of `algorithm/compression`, which send a vector x in fewer bytes.

    none       x
    half       x, in float16 or bfloat16                                       quantization.py
    sign, qsgd x, in one bit or a few per entry
    top_k, random_k  a few entries of x                                        sparsification.py
    float4     x, as a sign and a power of two per entry                       float4.py
    bins       each tensor of x, in bins around its mean                       bins.py
    block_top_k  a few entries of each block of each tensor of x               block_top_k.py
    power_sgd  low-rank factors of the mean of all x                           power_sgd.py

To average vectors over workers, an algorithm asks for an `Averaging`, which every compression has. To send a vector
to one rank it needs a message, which a `Compressor` makes. For a series of vectors it needs a `Sender`, which feeds
errors back. One vector that changes is sent as differences, by `Known` (`differences.py`).
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, override

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.compression.averaging import Averaging, MeanOfMessages, WholeMean
from algorithms.parts.compression.error_feedback import Sender
from harness.core.worker import Worker
from harness.errors import UserError, require
from harness.rules import Component
from harness.state.parameters import trainable


@dataclass(frozen=True)
class Compression(Component, ABC):
    """A way to send vectors in fewer bytes. A subclass overrides `averaging_of`, or is a `Compressor`.

    A user's subclass may override `averaging` instead, which takes a model. Algorithms may call either method, and the
    call reaches the one that is overridden. Built-in classes override neither, and implement `_build_mean`.
    """

    is_exact: ClassVar[bool] = False  # whether the compression is lossless

    def averaging_of(
        self, shapes: Sequence[torch.Size], worker: Worker, group: dist.ProcessGroup | None = None
    ) -> Averaging:
        """Return an object that averages flat vectors over a group of workers.

        Args:
            shapes: the shapes of the tensors that a vector consists of, in order and equal on all workers of the group:
                parameters, a fragment of them, or this rank's shards. Some may be empty.
            group: the workers that average; None for all.

        Raises:
            UserError: if a group is given, and the subclass overrides only `averaging`, which takes no group.
        """
        if type(self).averaging is Compression.averaging:  # no subclass overrides `averaging`
            return self._build_mean(shapes, worker, group)
        rule = "must override averaging_of(shapes, worker, group), not averaging, to average over some of the workers"
        require(group is None or group is dist.group.WORLD, "algorithm/compression", rule, type(self).__name__)
        # The subclass's `averaging` needs a model. This one has the shapes and torch's default dtype, and no weights.
        stand_in = nn.ParameterList(torch.zeros((), device=worker.device).expand(shape) for shape in shapes)
        return self.averaging(stand_in, worker)

    def averaging(self, model: nn.Module, worker: Worker) -> Averaging:
        """Return an object that averages vectors, shaped like the model's flattened parameters, over all workers."""
        shapes = [parameter.shape for parameter in trainable(model).values()]
        if type(self).averaging is Compression.averaging:
            return self.averaging_of(shapes, worker)
        # An override of this method has called `super()`. `averaging_of` would call that override again, without end.
        return self._build_mean(shapes, worker, group=None)

    def _build_mean(self, shapes: Sequence[torch.Size], worker: Worker, group: dist.ProcessGroup | None) -> Averaging:
        """Implement `averaging` and `averaging_of`, so that a subclass of a built-in class may override either."""
        name = type(self).__name__
        raise UserError(f"algorithm/compression must define averaging_of(shapes, worker, group), got {name}")

    @property
    def remembers(self) -> bool:
        """Whether a message depends on the messages before it."""
        return False

    @property
    def is_off(self) -> bool:
        """Whether this is `algorithm/compression=none`. Any other compression must be called, even a lossless one."""
        return type(self) is Uncompressed

    def require_contraction(self, algorithm: str) -> Compressor:
        """Return this compression as a `Compressor`, for the algorithm of this name, which sends differences.

        Raises:
            UserError: if the compression can only average over all workers, or if its errors would grow.
        """
        compressor = require_compressor(self, algorithm)
        rule = f"must be false in {algorithm}, whose errors would add up: set algorithm.compression.unbiased=false"
        require(compressor.is_contraction, "algorithm.compression.unbiased", rule, True)
        return compressor

    def require_gathering(self) -> Compressor:
        """Return this compression as a `Compressor`, for workers that gather all messages and combine them by a rule.

        Raises:
            UserError: if the compression has its own way to average, which the rule would replace.
        """
        cls = type(self)
        keeps_averaging = cls.averaging is Compression.averaging and cls.averaging_of is Compression.averaging_of
        if isinstance(self, Compressor) and keeps_averaging:
            return self
        raise UserError(
            f"algorithm/compression must leave each worker's update to algorithm/combining, got {cls.__name__}, which "
            "averages by itself: use algorithm/combining=mean, or algorithm/compression=none|half|qsgd|sign"
        )


@dataclass(frozen=True)
class Compressor(Compression):
    """A compression that turns one vector into one message, a tensor of bytes."""

    @property
    def is_contraction(self) -> bool:
        """Whether E |Q(x) - x|^2 <= (1 - delta) |x|^2, which error feedback needs."""
        return True

    @abstractmethod
    def num_bytes(self, vector: torch.Tensor) -> int:
        """Return the size in bytes of the message for a vector of this shape and dtype, whatever its values are.

        Receivers allocate this size, and the network is charged for it. A message of another size is refused.
        """

    @abstractmethod
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Return the message, uint8, shape (num_bytes,). It may be a view of the vector.

        `pack_bits` packs values of a few bits, and `join_bytes` makes one message of two tensors of any dtypes.

        Args:
            vector: the values to compress, of a floating-point dtype, shape (n,).
            generator: the sender's random number generator.
        """

    @abstractmethod
    def decode(self, message: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
        """Return the vector in a message, shaped like `like`. It may be a view of the message."""

    def _encode_as_declared(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        """Call `encode`, and refuse a result that is not `num_bytes` bytes. Every message that is sent is made here."""
        message = self.encode(vector, generator)
        size = self.num_bytes(vector)
        if isinstance(message, torch.Tensor) and message.dtype == torch.uint8 and message.shape == (size,):
            return message
        returned = f"a {type(message).__name__}"
        if isinstance(message, torch.Tensor):
            returned = f"{message.nbytes} bytes ({message.dtype}, shape {tuple(message.shape)})"
        raise UserError(
            f"algorithm/compression: {type(self).__name__}.encode must return a uint8 vector of the {size} bytes that "
            f"num_bytes declares for {len(vector)} values, got {returned}: pack the message with twinclock.pack_bits, "
            "join_bytes or .view(torch.uint8), and let num_bytes return its length (docs/guides/algorithms.md)"
        )

    def check_send_recv(self, algorithm: str) -> None:
        """Refuse settings that work only in an all-reduce, for an algorithm that uses send/recv."""

    def sender(self, generator: torch.Generator) -> Sender:
        """Return an encoder for a sequence of vectors that go to the same receivers, using the sender's `generator`."""
        return Sender(self, generator, error_feedback=False)

    def make_sender_for(
        self, shapes: Sequence[torch.Size], generator: torch.Generator, group: dist.ProcessGroup | None
    ) -> Sender:
        """Return a `sender` that compresses vectors of tensors with these shapes as `averaging_of` does."""
        return self.sender(generator)

    @override
    def _build_mean(self, shapes: Sequence[torch.Size], worker: Worker, group: dist.ProcessGroup | None) -> Averaging:
        return MeanOfMessages(self, self.sender(worker.generator), group)


@dataclass(frozen=True)
class Uncompressed(Compressor):
    """Sends the vector without compression."""

    is_exact: ClassVar[bool] = True

    @override
    def num_bytes(self, vector: torch.Tensor) -> int:
        return vector.nbytes

    @override
    def encode(self, vector: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
        return vector.view(torch.uint8)

    @override
    def decode(self, message: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
        return message.view(like.dtype)

    @override
    def _build_mean(self, shapes: Sequence[torch.Size], worker: Worker, group: dist.ProcessGroup | None) -> Averaging:
        return WholeMean(group)


@dataclass(frozen=True)
class LossyCompressor(Compressor):
    """The base class of compressors whose decoded message only approximates the vector.

    Args:
        error_feedback: whether the compression error is added to the next vector. Algorithms that send differences
            (`differences.py`), such as CHOCO, have their own error feedback, and ignore this.
    """

    error_feedback: bool

    @property
    @override
    def remembers(self) -> bool:
        return self.error_feedback

    @override
    def sender(self, generator: torch.Generator) -> Sender:
        return Sender(self, generator, self.error_feedback)


def require_compressor(compression: Compression, algorithm: str) -> Compressor:
    """Return the compression as a `Compressor`, for an algorithm that uses send/recv. Refuse any other kind."""
    if isinstance(compression, Compressor):
        compression.check_send_recv(algorithm)
        return compression
    name = type(compression).__name__
    raise UserError(
        f"algorithm/compression must support send/recv with algorithm={algorithm}, got {name}, which "
        "works only in an all-reduce: use none, half, float4, bins, sign, qsgd, top_k, block_top_k or random_k"
    )


def has_lossy_compression(algorithm: object) -> bool:
    """Return whether any setting of an algorithm is a compression that changes what it sends."""
    return any(isinstance(part, Compression) and not part.is_exact for part in vars(algorithm).values())
