"""Pushes in buckets, each of which leaves as soon as the backward pass has completed it.

    parameters   | bucket 0 | bucket 1 | bucket 2 |      the backward pass goes from right to left
    server       | 0  |  1  | 0  |  1  | 0  |  1  |

Every server has a piece of every bucket. With contiguous shards all workers would push to one server at a time, and
the server of the first layers would get its whole shard after the pass. A push ends with its header, and a server
still takes one step and sends one answer for it, except in the rounds of `pipelined.py`.

Empty pieces are sent too: `timed_as` times a small model as a large one, so both must send equally many messages.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.compression.compressor import Compressor
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.servers.reducing_replica import ReducingReplica
from harness.core.declarations.inner_work import call_outside, inner_work
from harness.errors import UserError
from harness.problems.batch import Samples
from harness.state.parameters import Slot, layout_of_shard, trainable

FIRST_BUCKET_TAG = 16
MOST_BUCKETS = 1024
Pieces = Sequence[slice]  # a server's shard: its slice of the flat weights in each bucket


def lay_out_pieces(layout: Sequence[Slot], pieces: Pieces) -> list[Slot]:
    """Return the layout of the vector that joins these pieces."""
    joined = []
    offset = 0
    for piece in pieces:
        slots = layout_of_shard(layout, piece.start, piece.stop) if piece.start < piece.stop else []
        joined += [slot._replace(start=slot.start + offset, stop=slot.stop + offset) for slot in slots]
        offset += piece.stop - piece.start
    return joined


class BucketedBackward:
    """Runs a replica's passes, and calls `send` with the number of each bucket once its gradient is complete."""

    def __init__(self, replica: FlatReplica, buckets: Sequence[slice], send: Callable[[int], None]) -> None:
        self._model = replica.flat_model
        self._group = replica if isinstance(replica, ReducingReplica) else None  # reduces buckets to its leader
        self._buckets = buckets
        self._send = send
        self._names = [{slot.name for slot in lay_out_pieces(replica.whole_layout, [bucket])} for bucket in buckets]
        self._missing: dict[int, set[str]] = {}  # the parameters that each unsent bucket waits for
        self._is_last_pass = False  # false during earlier micro-batches, whose gradients are incomplete
        self._has_pushed = False  # true from `backward` until `end_push`
        parameters = trainable(self._model.module)
        # Hooks run in the order of registration, so a parameter that spans several buckets sends the last one first.
        for bucket, names in reversed(list(enumerate(self._names))):
            for name in names:
                parameters[name].register_post_accumulate_grad_hook(partial(self._note_gradient, bucket, name))

    @inner_work
    def backward(self, batch: Samples) -> None:
        """Compute a batch's gradient and send all buckets. A bucket with an unused parameter is sent after the pass."""
        self._missing = {bucket: set(names) for bucket, names in enumerate(self._names)}
        self._is_last_pass = True
        self._model.backward(batch, before_last=self._hold_buckets)
        self._is_last_pass = False
        for bucket in list(reversed(self._missing)):
            self._release_bucket(bucket)
        self._has_pushed = True

    def end_push(self) -> None:
        """Refuse a push whose buckets `backward` has not sent."""
        if not self._has_pushed:
            fix = "call servers.backward(batch) in place of replica.backward(batch), or set it to 1"
            raise UserError(f"algorithm.push_buckets={len(self._buckets)} pushes during the backward pass: {fix}")
        self._has_pushed = False

    @contextmanager
    def _hold_buckets(self) -> Iterator[None]:  # the context of all micro-batches but the last
        self._is_last_pass = False
        yield
        self._is_last_pass = True

    def _note_gradient(self, bucket: int, name: str, _: nn.Parameter) -> None:
        """Send the buckets that are complete now. Autograd calls this when it has accumulated the named gradient."""
        if not self._is_last_pass:
            return
        if bucket not in self._missing:
            raise UserError(
                f"algorithm.push_buckets={len(self._names)} has sent the gradient of {name}, and the backward pass "
                "adds to it again: set algorithm.push_buckets=1, or checkpoint with use_reentrant=False"
            )
        self._missing[bucket].discard(name)
        # The workers of a group must reduce buckets in the same order, so there a bucket waits for all later ones.
        candidates = list(reversed(self._missing)) if self._group else [bucket]
        for candidate in candidates:
            if self._missing[candidate]:
                break
            self._release_bucket(candidate)

    def _release_bucket(self, bucket: int) -> None:
        """Push a bucket. `call_outside` tells `timed_as` that this is communication, and not the work of the pass."""
        del self._missing[bucket]
        call_outside(f"bucket {bucket}", partial(self._push_bucket, bucket))

    def _push_bucket(self, bucket: int) -> None:
        if self._group:
            self._group.reduce_bucket(self._buckets[bucket])
        self._send(bucket)


class BucketInbox:
    """Receives one worker's buckets on a server. `weights` is the server's shard, which consists of `pieces`."""

    def __init__(self, sender: int, compressor: Compressor, weights: torch.Tensor, pieces: Pieces) -> None:
        self._sender = sender
        self._compressor = compressor
        sizes = [piece.stop - piece.start for piece in pieces]
        # Uncompressed pieces are received straight into this vector. For compressed ones it only provides the shapes.
        self._vector = torch.empty_like(weights) if compressor.is_off else weights
        self._pieces = self._vector.split(sizes)
        self._messages = [make_blank_message(compressor, piece) for piece in self._pieces]
        self._receives: list[dist.Work | None] = []

    def expect_push(self) -> None:
        """Begin to receive the next push, which overwrites the last one."""
        tagged = enumerate(self._messages, FIRST_BUCKET_TAG)
        self._receives = [dist.irecv(message, self._sender, tag=tag) for tag, message in tagged]

    def wait_for_push(self) -> None:
        """Wait until all buckets have arrived."""
        for work in self._receives:
            assert work is not None  # None only for a rank outside the group
            work.wait()

    def decode_push(self) -> torch.Tensor:
        """Return the gradient of the server's shard."""
        if self._compressor.is_off:
            return self._vector
        pairs = zip(self._messages, self._pieces, strict=True)
        return torch.cat([self._compressor.decode(message, piece) for message, piece in pairs if len(piece)])


def make_blank_message(compressor: Compressor, piece: torch.Tensor) -> torch.Tensor:
    """Return bytes of the size of a piece's message: a view of an uncompressed piece, and one byte for an empty one."""
    if not len(piece):
        return piece.new_zeros(1, dtype=torch.uint8)
    if compressor.is_off:
        return piece.view(torch.uint8)
    return piece.new_zeros(compressor.num_bytes(piece), dtype=torch.uint8)
