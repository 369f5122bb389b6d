"""Synchronous rounds in which servers update and answer each bucket as soon as all workers have pushed it.

    worker   header | forward | backward: push 2 | push 1   | push 0   |          | write the answers
    server                                       | answer 2 | answer 1 | answer 0 |

As in BytePS (bytedance/byteps, env.md), large parameters are cut, so that pushes, arithmetic and pulls overlap, and a
GPU keeps computing during its copies to and from the host. Unlike in BytePS, servers run the optimizer, one GPU of a
group makes all copies, and the next forward pass waits for all answers.

The header comes first, so a server knows who takes part in a round. Each piece of a bucket travels with one flag for
each of its parameters, which is set if the parameter was unused.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import compress, product
from typing import override

import torch
import torch.distributed as dist

from algorithms.parts.compression.compressor import Compressor
from algorithms.parts.optimizers.built_in import FlatOptimizer
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.servers.buckets import (
    FIRST_BUCKET_TAG,
    MOST_BUCKETS,
    BucketedBackward,
    Pieces,
    lay_out_pieces,
    make_blank_message,
)
from algorithms.parts.servers.client import ServerConnection, Works, wait_for_messages
from algorithms.parts.servers.server import GOES_ON, LEAVES, Server, find_optimizer
from algorithms.parts.step.unused import still_marked
from algorithms.parts.sums import upcast_for_sum
from harness.core.declarations.headers import announce, copy_in_background, expect_whole
from harness.core.worker import Worker
from harness.problems.batch import Samples
from harness.state.parameters import Slot
lazy from algorithms.parts.servers.algorithm import ServerAlgorithm

_FIRST_FLAGS_TAG = FIRST_BUCKET_TAG + MOST_BUCKETS


class PipelinedConnection(ServerConnection):
    """Pushes and pulls during the backward pass. Answers wait in buffers, since that pass needs the old weights.

    `shards` has the pieces of each server: its slice of the flat weights in each bucket.
    """

    def __init__(self, worker: Worker, compressor: Compressor, replica: FlatReplica, shards: Sequence[Pieces]) -> None:
        model = replica.flat_model
        super().__init__(worker, compressor, model.weights, model.layout, shards=[])
        self._model = model
        self._is_group = replica.size > 1
        self._servers = dict(enumerate(shards if replica.is_leader else [], worker.num_workers))
        buckets = [slice(first.start, last.stop) for first, last in zip(shards[0], shards[-1], strict=True)]
        self._pieces: dict[tuple[int, int], slice] = {}  # by (server, bucket), in the order of the backward pass
        for bucket in reversed(range(len(buckets))):
            for server, pieces in self._servers.items():
                self._pieces[server, bucket] = pieces[bucket]
        self._slots = {key: lay_out_pieces(model.layout, [piece]) for key, piece in self._pieces.items()}
        pieces_of_weights = {key: _pad(model.weights[piece]) for key, piece in self._pieces.items()}
        self._answers = {key: copy_in_background(weights.clone()) for key, weights in pieces_of_weights.items()}
        self._encoders = {key: compressor.sender(worker.generator) for key in self._pieces}
        senders = {f"sender{server}_{bucket}": encoder for (server, bucket), encoder in self._encoders.items()}
        worker.state.track(**senders)
        self._pulls: Works = []
        self._passes = BucketedBackward(replica, buckets, self._send_bucket)

    @override
    def backward(self, batch: Samples) -> None:
        self._pulls = self.pull()
        self._in_flight = self._send_headers(GOES_ON)
        self._passes.backward(batch)

    @override
    def send_gradient(self, gradient: torch.Tensor, unused: Collection[str] = ()) -> None:
        """Finish the exchange that `backward` has begun, after which the gradient may change."""
        self._passes.end_push()
        for (key, piece), pull in zip(self._pieces.items(), self._pulls, strict=True):
            wait_for_messages([pull])
            self._whole[piece] = self._answers[key]

    @override
    def pull(self) -> Works:
        answers = self._answers.items()
        return [dist.irecv(answer, server, tag=FIRST_BUCKET_TAG + bucket) for (server, bucket), answer in answers]

    @override
    def leave(self) -> Works:
        return self._send_headers(LEAVES)

    def _send_headers(self, code: int) -> Works:
        return [dist.isend(announce(self._headers[code].view(torch.uint8), code), server) for server in self._servers]

    def _send_bucket(self, bucket: int) -> None:
        for server, pieces in self._servers.items():
            piece = self._model.gradient[pieces[bucket]]
            flags = self._flag_unused(server, bucket, piece)
            self._in_flight.append(dist.isend(copy_in_background(flags), server, tag=_FIRST_FLAGS_TAG + bucket))
            encoder = self._encoders[server, bucket]
            message = encoder.encode(piece) if len(piece) else make_blank_message(self._compressor, piece)
            self._in_flight.append(dist.isend(copy_in_background(message), server, tag=FIRST_BUCKET_TAG + bucket))

    def _flag_unused(self, server: int, bucket: int, piece: torch.Tensor) -> torch.Tensor:
        """Return the message that tells a server which parameters of its piece got no gradient."""
        slots = self._slots[server, bucket]
        unused = self._model.unused.names()
        if self._is_group:  # keep only the parameters that no worker of the group has used
            unused = still_marked(unused, piece, slots)
        if not self._compressor.is_exact:  # compression delays parts of earlier gradients
            key = f"unused{server}_{bucket}"
            unused = sorted(set(unused) & set(self._sent.get(key, unused)))  # those that were never used
            self._sent[key] = unused
        flags = [slot.name in unused for slot in slots] or [False]  # an empty piece sends one flag too
        # A tensor on the GPU would make the host wait for the backward pass.
        return announce(piece.new_tensor(flags, dtype=torch.uint8, device="cpu"), *flags)


class PipelinedServer(Server):
    """A server with an optimizer for each bucket. Its `apply_mean` receives, updates and answers them one by one.

    Unlike in `Server`, `layout` says where each parameter lies in the whole model.
    """

    def __init__(
        self,
        algorithm: ServerAlgorithm,
        worker: Worker,
        weights: torch.Tensor,
        layout: Sequence[Slot],
        num_shards: int,
        push_epochs: float,
        pieces: Pieces,
    ) -> None:
        super().__init__(algorithm, worker, weights, lay_out_pieces(layout, pieces), num_shards, push_epochs)
        sizes = [piece.stop - piece.start for piece in pieces]
        self._weight_pieces = weights.split(sizes)
        self._gradient_pieces = self._gradient.split(sizes)
        self._slots = [lay_out_pieces(layout, [piece]) for piece in pieces]
        self._optimizers = [
            FlatOptimizer(find_optimizer(algorithm), values, gradient, algorithm.learning_rate, slots)
            for values, gradient, slots in zip(self._weight_pieces, self._gradient_pieces, self._slots, strict=True)
        ]
        worker.state.track(**{f"optimizer{bucket}": optimizer for bucket, optimizer in enumerate(self._optimizers)})
        self._buckets = range(len(pieces))[::-1]  # in the order of the backward pass
        keys = product(self._ranks, self._buckets)
        self._buffers = {(rank, bucket): self._make_buffers(bucket) for rank, bucket in keys}  # (flags, gradient)
        self._receives: dict[int, Works] = {}  # each worker's next bucket

    @override
    def collect_push(self) -> None:
        self._worker.measure("async/staleness", self.staleness(self._sender))
        self._expect_bucket(self._sender, self._buckets[0])
        self.num_collected += 1

    @override
    def apply_mean(self, learning_rate: float) -> None:
        if not self.num_collected:
            return
        rate = self._schedule_rate(learning_rate, self.num_collected)
        for bucket in self._buckets:
            self._receive_bucket(bucket)
            self._run_arithmetic(self._step_bucket, bucket, rate)
            for rank in self.waiting:  # the piece needs no copy, since it next changes after all have pushed again
                self._workers.send(rank, _pad(self._weight_pieces[bucket]), FIRST_BUCKET_TAG + bucket)
        self._version += 1
        self._pulled.update(dict.fromkeys(self.waiting, self._version))
        self.waiting.clear()
        self.num_collected = 0

    @override
    def _count_payload_bytes(self) -> int:
        return 0  # the header travels alone

    def _make_buffers(self, bucket: int) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the tensors that receive one worker's flags and gradient of a bucket."""
        flags = self._weights.new_empty(max(1, len(self._slots[bucket])), dtype=torch.uint8)
        return flags, expect_whole(make_blank_message(self._compressor, torch.empty_like(self._weight_pieces[bucket])))

    def _expect_bucket(self, rank: int, bucket: int) -> None:
        """Let a worker send its next bucket. If all could travel at once, later ones would delay the first answer."""
        flags, message = self._buffers[rank, bucket]
        self._receives[rank] = [
            dist.irecv(flags, rank, tag=_FIRST_FLAGS_TAG + bucket),
            dist.irecv(message, rank, tag=FIRST_BUCKET_TAG + bucket),
        ]

    def _receive_bucket(self, bucket: int) -> None:
        """Wait for all pushes of a bucket, and note the parameters that none of them has used."""
        names = [slot.name for slot in self._slots[bucket]]
        self._unused = set(names)
        for rank in self.waiting:
            wait_for_messages(self._receives.pop(rank))
            if bucket > 0:
                self._expect_bucket(rank, bucket - 1)
            flags, _ = self._buffers[rank, bucket]
            self._unused &= set(compress(names, self._workers.read(flags, flags)))

    def _step_bucket(self, bucket: int, learning_rate: float) -> None:
        """Update this server's piece of a bucket along the mean of the workers' pushes."""
        gradient = self._gradient_pieces[bucket]
        if not len(gradient):
            return
        pushes = (self._compressor.decode(self._buffers[rank, bucket][1], gradient) for rank in self.waiting)
        total = upcast_for_sum(next(pushes))
        for push in pushes:
            total += push
        torch.div(total, self.num_collected, out=gradient)
        self._optimizers[bucket].step(learning_rate, self._unused)


def _pad(piece: torch.Tensor) -> torch.Tensor:
    """Return a piece, or one element in place of an empty one, so that every model sends as many messages."""
    return piece if len(piece) else piece.new_zeros(1)
