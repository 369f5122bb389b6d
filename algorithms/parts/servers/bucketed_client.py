"""The worker's side of parameter servers whose pushes overlap the backward pass; see `buckets.py`."""

from collections.abc import Sequence
from itertools import product
from typing import override

import torch
import torch.distributed as dist

from algorithms.parts.compression.compressor import Compressor
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.servers.buckets import (
    FIRST_BUCKET_TAG,
    BucketedBackward,
    Pieces,
    lay_out_pieces,
    make_blank_message,
)
from algorithms.parts.servers.client import ServerConnection, Works, wait_for_messages
from harness.core.declarations.headers import announce, copy_in_background
from harness.core.worker import Worker
from harness.problems.batch import Samples
from harness.state.parameters import whole_parameter_shards


class BucketedConnection(ServerConnection):
    """Sends the buckets of a gradient during the backward pass, and the push's header after it.

    `shards` has the pieces of each server: its slice of the flat weights in each bucket.
    """

    def __init__(
        self, worker: Worker, compressor: Compressor, replica: FlatReplica, shards: Sequence[Pieces], pull_every: int
    ) -> None:
        model = replica.flat_model
        super().__init__(worker, compressor, model.weights, model.layout, shards=[], pull_every=pull_every)
        by_server = dict(enumerate(shards if replica.is_leader else [], start=worker.num_workers))  # by server's rank
        self._layouts = {server: lay_out_pieces(model.layout, pieces) for server, pieces in by_server.items()}
        self._weight_pieces = {server: _view_pieces(model.weights, pieces) for server, pieces in by_server.items()}
        self._gradient_pieces = {server: _view_pieces(model.gradient, pieces) for server, pieces in by_server.items()}
        # `_weights` receives the answers. With several servers, an answer joins pieces that lie apart in the model, so
        # it needs a buffer, from which `receive_weights` copies. A single server's answer is the whole vector.
        if len(shards) > 1:
            self._weights = {server: torch.cat(pieces) for server, pieces in self._weight_pieces.items()}
        else:
            self._weights = dict.fromkeys(by_server, model.weights)
        self._buckets = range(len(shards[0]))
        self._encoders = {key: compressor.sender(worker.generator) for key in product(by_server, self._buckets)}
        senders = {f"sender{server}_{bucket}": encoder for (server, bucket), encoder in self._encoders.items()}
        worker.state.track(**senders)
        self._sends: dict[int, Works] = {}  # the buckets in flight, by server
        buckets = whole_parameter_shards(model.layout, len(self._buckets))
        self._passes = BucketedBackward(replica, buckets, self._send_bucket)

    @override
    def backward(self, batch: Samples) -> None:
        self._passes.backward(batch)

    @override
    def receive_weights(self) -> torch.Tensor:
        weights = super().receive_weights()
        if self._is_pull_due and len(self._weights) > 1:
            for server, pieces in self._weight_pieces.items():
                answers = self._weights[server].split([len(piece) for piece in pieces])
                for piece, answer in zip(pieces, answers, strict=True):
                    piece.copy_(answer)
        return weights

    @override
    def _push_blank(self, code: int) -> Works:
        for bucket in self._buckets:
            self._send_bucket(bucket, is_blank=True)
        return self._send_headers(code)

    @override
    def _send_shards(self, code: int, gradient: torch.Tensor) -> Works:
        self._passes.end_push()
        return self._send_headers(code)

    def _send_bucket(self, bucket: int, is_blank: bool = False) -> None:
        for server, pieces in self._gradient_pieces.items():
            piece = pieces[bucket]
            if is_blank or not len(piece):
                message = make_blank_message(self._compressor, piece)
            else:
                message = self._encoders[server, bucket].encode(piece)
            work = dist.isend(copy_in_background(message), server, tag=FIRST_BUCKET_TAG + bucket)
            self._sends.setdefault(server, []).append(work)

    def _send_headers(self, code: int) -> Works:
        """Send each server the header that ends a push, and return these sends."""
        works = []
        for server in self._weights:
            # A server that gets a header blocks until its buckets arrive, even if another worker's push is complete.
            wait_for_messages(self._sends.pop(server))
            works.append(dist.isend(announce(self._headers[code].view(torch.uint8), code), server))
        return works


def _view_pieces(vector: torch.Tensor, pieces: Pieces) -> list[torch.Tensor]:
    return [vector[piece] for piece in pieces]
