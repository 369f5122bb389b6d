"""Asynchronous DiLoCo with delayed Nesterov momentum (Liu et al., arXiv:2401.09135, Algorithm 3 with c = 0).

    replica:  loop:  w <- x, as the server has sent it;  take H inner steps;  send the pseudogradient d = x - w
    server:   for each d, as it arrives:  x <- x - eta d / N
              at every N-th d also:       u <- beta u + the mean of the last N;  x <- x - eta beta u
              answer with x

No replica waits for another. If N pseudogradients arrive from the same x, their updates add up to DiLoCo's step with
Nesterov momentum. The server's x is evaluated. At the end of the run, and before a checkpoint, a replica sends what it
has learnt in the steps since its last exchange. Pseudogradients may be compressed; x is sent uncompressed. The paper's
periods that depend on a replica's speed are not implemented.

A replica ends its period early before an absence, and pulls x when it returns.
"""

from dataclasses import dataclass
from typing import ClassVar, override

import torch
import torch.distributed as dist

from algorithms.flat import flat_parameters
from algorithms.parts.compression.bits import join_bytes
from algorithms.parts.compression.compressor import require_compressor
from algorithms.parts.sums import round_into_, upcast_for_sum
from harness.rules import BelowOne
from twinclock import (
    Compression,
    Correspondence,
    Count,
    Optimizer,
    OuterAlgorithm,
    Positive,
    Preflight,
    Problem,
    Schedule,
    Worker,
    announce,
)

HEADER_BYTES = 16  # two int64: a pseudogradient's number of samples, and whether it is the replica's last


@dataclass(frozen=True)
class AsyncDiLoCo(OuterAlgorithm):
    """Replicas send their pseudogradients to a server, each at its own pace.

    Args:
        period: H, the number of steps that a replica takes between two exchanges with the server.
        outer_learning_rate: the learning rate of the server, eta.
        outer_momentum: the momentum of the server, beta.
        buffer_size: N, the number of pseudogradients per update of the momentum; None for the number of replicas.
        compression: how pseudogradients are compressed.
        optimizer: updates the model of each replica.
        schedule: the learning rate schedule of the inner steps.
    """

    synchronous: ClassVar[bool] = False
    is_sgd: ClassVar[bool] = False
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    period: Count
    outer_learning_rate: Positive
    outer_momentum: BelowOne
    buffer_size: Count | None
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule

    @override
    def servers(self) -> int:
        return 1

    @override
    def train(self, worker: Worker, problem: Problem) -> None:  # noqa: C901 - its two local functions are counted too
        replica = self.replica(worker, problem)
        compressor = require_compressor(self.compression, "async_diloco")
        buffers = replica.sent_buffers()  # the model's buffers, such as BatchNorm's, travel with each message
        common = replica.gather(replica.weights.read()).clone()  # x, as the server has last sent it
        sender = compressor.sender(worker.generator)
        worker.state.track(sender=sender)

        def exchange_with_server(weights: torch.Tensor, samples: int, is_last: bool, pulls: bool) -> None:
            """Send a header and the pseudogradient x - w. If `pulls`, receive the server's x into `common`."""
            server = worker.num_workers  # the server's rank follows those of the workers
            if samples:
                payload = sender.encode(common - weights)
            else:  # there is no pseudogradient, but all messages must have the same size
                payload = common.new_zeros(compressor.num_bytes(common), dtype=torch.uint8)
            header = torch.tensor([samples, is_last], device=worker.device)
            # Post the receive first, since gloo sends the server's answer only once it is posted.
            answer = dist.irecv(common, server) if pulls else None
            message = buffers.attach(join_bytes(header, payload))
            dist.send(announce(message, samples, is_last), server)  # `announce` lets fake tensors carry the header
            if answer is not None:
                answer.wait()

        def end_period(samples: int, is_last: bool) -> None:
            """Let the leader exchange with the server, and set w <- x. `is_last` marks an interval's last message."""
            pulls = samples > 0 or not is_last  # a last message without samples only says goodbye, and gets no answer
            weights = replica.gather(replica.weights.read())
            if replica.is_leader:
                exchange_with_server(weights, samples, is_last, pulls)
            if pulls:
                replica.weights.write(replica.scatter(common))

        for _ in worker.state.intervals():  # checkpoints lie between intervals, when no message is in flight
            steps = samples = 0
            for batch in replica.batches():
                if worker.presence.has_returned:  # the replica was absent, so it pulls the current x before it trains
                    end_period(samples, is_last=False)
                    steps = samples = 0
                replica.train(batch)
                steps += 1
                samples += replica.samples(batch)
                if steps == self.period or worker.presence.must_leave():  # an absence ends the period early
                    end_period(samples, is_last=False)
                    steps = samples = 0
            end_period(samples, is_last=True)

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        model = problem.build_model(worker.device, worker.seed)
        leaders = self.leaders(worker.num_workers)
        common = flat_parameters(model)  # x, in the model's dtype
        buffers = self.buffers_at_server(model, worker.num_workers)
        total = upcast_for_sum(common)  # x in float32 at least, since each replica's update is small
        momentum = torch.zeros_like(total)
        mean = torch.zeros_like(total)
        size = self.buffer_size or len(leaders)  # N
        compressor = require_compressor(self.compression, "async_diloco")
        done = {"updates": 0}  # a dict, so that a checkpoint can restore the count in place
        pulled = dict.fromkeys(leaders, 0)  # the number of updates in the x that each replica has
        num_bytes = HEADER_BYTES + compressor.num_bytes(common) + buffers.nbytes
        replicas = Correspondence(worker, common.new_empty(num_bytes, dtype=torch.uint8))
        worker.state.track(common=total, momentum=momentum, mean=mean, buffers=buffers, done=done, pulled=pulled)

        def apply_pseudogradient(pseudogradient: torch.Tensor) -> None:
            total.sub_(pseudogradient, alpha=self.outer_learning_rate / size)  # x <- x - eta d / N
            mean.add_(pseudogradient, alpha=1 / size)
            done["updates"] += 1
            if done["updates"] % size == 0:
                momentum.mul_(self.outer_momentum).add_(mean)  # u <- beta u + the mean of the last N
                total.sub_(momentum, alpha=self.outer_learning_rate * self.outer_momentum)
                mean.zero_()
            round_into_(common, total)  # `common` is `total` itself, unless the model has 16 bits

        for _ in worker.state.intervals():
            for _ in leaders:
                replicas.expect()  # posts one receive, which any replica may fill
            while replicas.expected:
                source, message = replicas.receive()
                samples, is_last = replicas.read(message[:HEADER_BYTES].view(torch.int64))
                if samples:
                    worker.measure("async/staleness", done["updates"] - pulled[source])
                    message = buffers.blend(message, 1 / len(leaders))  # averages the model's buffers, and strips them
                    apply_pseudogradient(compressor.decode(message[HEADER_BYTES:], common))
                    pulled[source] = done["updates"]
                    replicas.send(source, common.clone())
                    buffers.commit()  # writes the averaged buffers into the model
                    worker.observe(common, int(samples))
                elif not is_last:  # the replica has returned from an absence, and only pulls x
                    pulled[source] = done["updates"]
                    replicas.send(source, common.clone())
                if not is_last:
                    replicas.expect()
            replicas.close()

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        require_compressor(self.compression, "async_diloco")
        return Preflight(period=self.period)
