"""A parameter server's weights and messages. Its algorithm decides when to update, and whom to answer."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import compress
from typing import Any, override

import torch
import torch.distributed as dist

from algorithms.parts.compression.compressor import Compressor, Uncompressed, require_compressor
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer, PlainSGD
from algorithms.parts.servers.buckets import BucketInbox, Pieces
from algorithms.parts.servers.correspondence import Correspondence
from algorithms.parts.servers.statistics import ServerStatistics
from algorithms.parts.step.gradient import clip_, squared_norm
from algorithms.parts.sums import round_into_, upcast_for_sum
from harness.core.contract.deaths import PeersDied
from harness.core.declarations.inner_work import inner_work
from harness.core.worker import Worker
from harness.state.parameters import Slot
from harness.state.stateful import Stateful
lazy from algorithms.parts.servers.algorithm import ServerAlgorithm

# The codes in the header of a push, and then the tags of further messages.
LEAVES = 0  # the worker disconnects, and the push has no gradient
GOES_ON = 1  # an ordinary push
LISTS_UNUSED = 2  # a new list of the parameters that got no gradient follows the push
ONLY_PULLS = 3  # the push has no gradient, and is answered at once
SKIPS_PULL = 4  # is added to the header of a push that wants no answer
UNUSED_TAG = 1
NORM_TAG = 2
ROWS_TAG = 3  # `statistics.py` has the next tag


def find_compressor(algorithm: ServerAlgorithm) -> Compressor:
    """Return the compressor of an algorithm's pushes."""
    return require_compressor(getattr(algorithm, "compression", Uncompressed()), "parameter_server")


def find_optimizer(algorithm: ServerAlgorithm) -> Optimizer:
    """Return the optimizer of an algorithm's servers."""
    return getattr(algorithm, "optimizer", PlainSGD(0.0))


class Server(Stateful):
    """One server's shard of the weights.

    An algorithm loops over `receive_pushes`. It steps along each push with `apply_push`, or along several with
    `collect_push` and `apply_mean`. Then it calls `answer` for the waiting workers that may go on.

    Args:
        weights: the initial weights of this shard, shape (parameters,). They are written in place.
        layout: where each parameter lies in `weights`.
        num_shards: the number of servers that have a shard.
        push_epochs: the fraction of an epoch that one push covers, for the learning rate schedule.
        pieces: where the shard lies in each bucket, if pushes come in several.

    Attributes:
        present: the ranks that have not disconnected.
        waiting: the ranks that wait for an answer, in the order of their pushes.
        num_collected: the number of pushes that `collect_push` has added up since the last step.
        statistics: BatchNorm's statistics, if `ServerAlgorithm.build_server` has given them to this server.
    """

    stateful: tuple[str, ...] = ("_weights", "_flat_optimizer", "_unused_by", "_version", "_pulled", "_pushes")

    def __init__(
        self,
        algorithm: ServerAlgorithm,
        worker: Worker,
        weights: torch.Tensor,
        layout: Sequence[Slot] | None = None,
        num_shards: int = 1,
        push_epochs: float = 0.0,
        pieces: Pieces = (),
    ) -> None:
        self._algorithm = algorithm
        self._worker = worker
        self._weights = weights
        self._ranks = algorithm.leaders(worker.num_workers)  # the workers that push
        self._push_epochs = push_epochs
        self._is_on_core = algorithm.known_settings.servers_on != "devices"
        self._compressor = find_compressor(algorithm)
        self._gradient, self._flat_optimizer = self._bind_optimizer(layout)
        self._has_old_gradient = False  # whether `apply_push` has left its gradient in `_gradient`
        self._names = [slot.name for slot in layout or ()]
        self._servers = range(worker.num_workers, worker.num_workers + num_shards)
        # each worker's unused parameters, as it last listed them
        self._unused_by = {rank: set[str]() for rank in self._ranks}
        self._unused = set[str]()  # the parameters that the next step skips, since none of its pushes has used them
        bucket_senders = self._ranks if len(pieces) > 1 else ()
        self._inboxes = {rank: BucketInbox(rank, self._compressor, weights, pieces) for rank in bucket_senders}
        size = weights.element_size() + self._count_payload_bytes()  # a header and its payload, in bytes
        self._workers = Correspondence(worker, weights.new_empty(size, dtype=torch.uint8))
        # Cached views of each receive buffer; see `_split_push`.
        self._parts: dict[torch.Tensor, tuple[torch.Tensor, torch.Tensor]] = {}
        self.present = set(self._ranks)
        self._version = 0  # the number of updates so far
        self._pulled = dict.fromkeys(self.present, 0)  # version of the weights that each worker has
        self._own_steps = dict.fromkeys(self.present, 0)  # the steps since then that the worker has taken locally too
        if getattr(algorithm, "pull_every", 1) > 1:  # otherwise they stay 0, and earlier checkpoints lack them
            self.stateful = (*self.stateful, "_own_steps")
        self._pushes = dict.fromkeys(self.present, 0)  # the number of pushes of each worker so far
        self._fewest_pushes: int | None = None  # of the workers that are present; None until `lead` needs it
        self.waiting: list[int] = []
        self._puller: int | None = None  # the sender of the latest message, if that only pulls
        self.num_collected = 0
        self._counts = worker.rank == worker.num_workers  # only the first server counts updates
        self.statistics: ServerStatistics | None = None

    @override
    def state_dict(self) -> dict[str, Any]:
        state = super().state_dict()
        if self.statistics is not None:
            state["statistics"] = self.statistics.state_dict()
        return state

    @override
    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        super().load_state_dict(state)
        if self.statistics is not None and "statistics" in state:  # earlier checkpoints have only the workers'
            self.statistics.load_state_dict(state["statistics"])

    def receive_pushes(self) -> Iterator[int | None]:
        """Yield the sender of each push as it arrives, and None when a worker disconnects, until all have done so.

        A push that the loop's body neither applies nor collects is dropped. Its sender still waits for an answer.
        Unless the algorithm is synchronous, a simulated worker that dies counts as one that disconnects.
        """
        self.present = set(self._ranks)
        for rank in self._ranks:
            self._expect_push(rank)
        while self.present:
            version = self._version
            sender = self._receive_from_living()
            if self._puller is not None:
                self._answer_pull(self._puller)
                continue
            self._fewest_pushes = None
            yield sender
            if self._counts and self._version > version:  # done after the answers, so that no worker has to wait for it
                self._worker.observe(self._weights, samples=0)
            if sender is not None:
                new_steps = self._version - version  # a sender that skips its pull takes these steps locally too
                self._own_steps[sender] = self._own_steps[sender] + new_steps if self._skips_pull else 0
                self._expect_push(sender)
        self._workers.close()

    def staleness(self, rank: int) -> int:
        """Return the number of steps since a worker was last answered, except those that it has also taken locally."""
        return self._version - self._pulled[rank] - self._own_steps[rank]

    def lead(self, rank: int) -> int:
        """Return the number of pushes by which a worker is ahead of the slowest one that is present."""
        if self._fewest_pushes is None:
            self._fewest_pushes = min(map(self._pushes.__getitem__, self.present), default=0)
        return self._pushes[rank] - self._fewest_pushes

    def apply_push(self, learning_rate: float) -> None:
        """Take a step along the latest push, at `learning_rate` times the schedule. No push may be collected now."""
        assert not self.num_collected, "call apply_mean before apply_push"
        self._run_arithmetic(self._step_along_push, learning_rate)

    def collect_push(self) -> None:
        """Add the latest push to those that `apply_mean` will average."""
        self._run_arithmetic(self._add_push)

    def apply_mean(self, learning_rate: float) -> None:
        """Take a step along the mean of the collected pushes, if any, at `learning_rate` times the schedule.

        With `max_grad_norm` all servers clip the mean together, so they must have collected the same pushes. A rule in
        the algorithm's field `combining` takes the place of the mean.
        """
        if self.num_collected:
            self._run_arithmetic(self._step_along_mean, learning_rate)

    def _run_arithmetic(self, work: Callable[..., None], *arguments: float) -> None:
        """Call `work`. On a core it takes much of a step, so `timed_as` records it with the large model's dtypes."""
        marked = inner_work(work) if self._is_on_core else work
        marked(*arguments)

    def _step_along_push(self, learning_rate: float) -> None:
        self._gradient.copy_(self._decode_push())
        self._unused = self._unused_by[self._sender]
        self._take_step(learning_rate, pushes=1)
        self._has_old_gradient = True

    def _add_push(self) -> None:
        if self._has_old_gradient:  # `apply_push` does not clear the memory that it may share with the sum
            self._sum.zero_()
            self._has_old_gradient = False
        self._keep_push(self._decode_push())
        unused = self._unused_by[self._sender]
        self._unused = self._unused & unused if self.num_collected else unused
        self.num_collected += 1

    def _keep_push(self, gradient: torch.Tensor) -> None:
        self._sum += gradient

    def _combine_pushes(self) -> None:
        """Write the mean of the collected pushes into the optimizer's gradient."""
        self._sum /= self.num_collected
        round_into_(self._gradient, self._sum)

    def _step_along_mean(self, learning_rate: float) -> None:
        self._combine_pushes()
        if self._algorithm.max_grad_norm is not None:
            self._clip_mean(self._algorithm.max_grad_norm)
        self._take_step(learning_rate, self.num_collected)
        self._sum.zero_()
        self.num_collected = 0

    def answer(self, ranks: Sequence[int]) -> None:
        """Begin to send the current weights to these waiting workers."""
        if not ranks:
            return
        weights = self._weights.clone()
        for rank in list(ranks):
            self.waiting.remove(rank)
            self._pulled[rank] = self._version
            self._workers.send(rank, weights)
            self._send_statistics(rank)

    def _answer_pull(self, rank: int) -> None:
        """Send the current weights to a worker that has asked for them without a push."""
        self._puller = None
        self.waiting.append(rank)
        self.answer([rank])
        self._own_steps[rank] = 0
        self._expect_push(rank)

    def _send_statistics(self, rank: int) -> None:
        if self.statistics is not None:
            self.statistics.answer(self._workers, rank)

    @cached_property
    def _sum(self) -> torch.Tensor:
        """The sum of the collected pushes, in float32 at least. Only servers that collect need its memory."""
        return upcast_for_sum(self._gradient)

    def _bind_optimizer(self, layout: Sequence[Slot] | None) -> tuple[torch.Tensor, FlatOptimizer]:
        """Return the vector into which pushes are decoded, and an optimizer that steps along it."""
        gradient = torch.zeros_like(self._weights)
        settings = find_optimizer(self._algorithm)
        return gradient, FlatOptimizer(settings, self._weights, gradient, self._algorithm.learning_rate, layout)

    def _count_payload_bytes(self) -> int:
        """Return the number of bytes that follow the header in the first message of a push."""
        return 0 if self._inboxes else self._compressor.num_bytes(self._weights)

    def _expect_push(self, rank: int) -> None:
        """Begin to receive one more push of any worker, and this worker's next buckets."""
        self._workers.expect(rank)
        if self._inboxes:
            self._inboxes[rank].expect_push()
        if self.statistics is not None:
            self.statistics.expect_push(rank)

    def _receive_from_living(self) -> int | None:
        """Return the result of `_receive_push`, or None if a worker has died first."""
        dead = self._workers.wait_for_death()
        if dead is None:
            try:
                return self._receive_push()
            except PeersDied as error:  # a later part of the push has not arrived
                dead = self._workers.give_up_worker(error)
        self.present.remove(dead)
        if dead in self.waiting:
            self.waiting.remove(dead)
        return None

    def _receive_push(self) -> int | None:
        """Wait for the next message, and return its sender; None if that worker has disconnected or only pulls.

        The message becomes the latest push, which `_sender`, `_payload` and `_skips_pull` describe.
        """
        self._sender, push = self._workers.receive()
        header, self._payload = self._split_push(push)
        self._skips_pull, code = divmod(self._workers.read(header)[0].real, SKIPS_PULL)
        if self._inboxes:
            self._inboxes[self._sender].wait_for_push()
        if self.statistics is not None:
            self.statistics.receive_push(self._sender)
        if code == LEAVES:
            self.present.remove(self._sender)
            return None
        if code == ONLY_PULLS:
            self._puller = self._sender
            return None
        if code == LISTS_UNUSED:
            self._receive_unused(self._sender)
        if not self._skips_pull:
            self.waiting.append(self._sender)
        self._pushes[self._sender] += 1
        return self._sender

    def _decode_push(self) -> torch.Tensor:
        """Return the gradient of the latest push, and record its staleness."""
        self._worker.measure("async/staleness", self.staleness(self._sender))
        if self._inboxes:
            return self._inboxes[self._sender].decode_push()
        return self._compressor.decode(self._payload, self._weights)

    def _split_push(self, push: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return views of a push's header and of its compressed gradient, cached for each receive buffer."""
        if push not in self._parts:
            size = self._weights.element_size()
            self._parts[push] = push[:size].view(self._weights.dtype), push[size:]
        return self._parts[push]

    def _receive_unused(self, source: int) -> None:
        flags = self._weights.new_empty(len(self._names), dtype=torch.uint8)
        dist.recv(flags, source, tag=UNUSED_TAG)
        self._unused_by[source] = set(compress(self._names, self._workers.read(flags, flags)))

    def _clip_mean(self, max_norm: float) -> None:
        clip_([self._gradient], max_norm, self._compute_total_norm(self._gradient))

    def _compute_total_norm(self, gradient: torch.Tensor) -> torch.Tensor:
        """Return the norm of the whole gradient. Each server sends the square of its shard's norm to the others."""
        own_square = squared_norm(gradient).reshape(1)
        squares = {rank: own_square.clone() for rank in self._servers}
        other_servers = [rank for rank in self._servers if rank != self._worker.rank]
        receives = [dist.irecv(squares[rank], rank, tag=NORM_TAG) for rank in other_servers]
        for work in [*(dist.isend(own_square, rank, tag=NORM_TAG) for rank in other_servers), *receives]:
            assert work is not None  # None only for a rank outside the group
            work.wait()
        return torch.cat(list(squares.values())).sum().sqrt()

    def _take_step(self, learning_rate: float, pushes: int) -> None:
        """Take a step along the gradient of the last `pushes` pushes."""
        self._flat_optimizer.step(self._schedule_rate(learning_rate, pushes), self._unused)
        self._version += 1

    def _schedule_rate(self, learning_rate: float, pushes: int) -> float:
        """Return the learning rate times the schedule's factor from before the last `pushes` pushes."""
        epochs = (sum(self._pushes.values()) - pushes) * self._push_epochs
        factor = self._algorithm.schedule.after(self._worker, epochs, self._worker.sampler.total_epochs)
        return learning_rate * factor
