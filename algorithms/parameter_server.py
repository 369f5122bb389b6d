"""Parameter servers: workers push gradients and pull weights (Li et al., OSDI 2014, Algorithm 1).

    worker r:  loop: g <- gradient at w;  push g to every server;  pull w from every server
    server m:  has its shard of w;  loop: receive the next push, from any worker;  update;  answer with the shard of w

`consistency` is the servers' policy of when to update and whom to answer:

    synchronous        one step along the average of all pushes of a round; all are answered then (BSP): minibatch SGD
    backup_workers     one step along the average of the first P - b pushes of a round; late ones are dropped, and
                       answered at once (Chen et al., arXiv:1604.00981, Algorithms 3 and 4)
    asynchronous       a step along each push, as it comes, answered at once (Dean et al., NIPS 2012, Downpour SGD)
    bounded_staleness  as asynchronous, but a worker more than s pushes ahead of the slowest waits for its answer (SSP;
                       Ho et al., NIPS 2013, section 2)

A push and the next pull are one exchange here, so every gradient is of the weights that its worker pulled last. Each
server decides alone: with several, and unless synchronous, shards of w may have seen different pushes. Pushes may be
compressed, each server's shard by itself; pulls are not. With `max_grad_norm` the servers clip the average of a round,
and without rounds each worker clips its push.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import ClassVar, Literal

import torch
import torch.distributed as dist
from typing_extensions import override

from algorithms.base import Preflight
from algorithms.flat import flat_parameters
from algorithms.parts.compression.bits import joined
from algorithms.parts.compression.compressor import Compression, Compressor, messages
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.servers.server import GOES_ON, LEAVES, LISTS_UNUSED, UNUSED_TAG, Server
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.contract.headers import announce
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.outline import shapes_of
from harness.rules import Count, Natural
from harness.state.parameters import Slot, layout_of, layout_of_shard, whole_parameter_shards

Consistency = Literal["synchronous", "backup_workers", "asynchronous", "bounded_staleness"]


@dataclass(frozen=True)
class ParameterServer(GradientAlgorithm):
    """Workers push gradients to servers, each of which holds a shard of the model.

    Args:
        num_servers: the number of servers, each with an equal shard of the weights; of whole parameters, if the
            optimizer is not elementwise.
        consistency: when servers update the weights and answer workers.
        staleness: s of bounded_staleness.
        backups: b of backup_workers, less than the number of workers.
        staleness_aware: whether to divide the learning rate by the staleness of its gradient, if that is above 1
            (Zhang, Gupta, Lian and Liu, IJCAI 2016, equation 6). Pushes in rounds are never stale.
        compression: how pushes are compressed.
        optimizer: updates the weights on the servers.
    """

    tracks_state: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    num_servers: Count
    consistency: Consistency
    staleness: Natural
    backups: Natural
    staleness_aware: bool
    compression: Compression
    optimizer: Optimizer

    @property
    @override
    def synchronous(self) -> bool:  # type: ignore[override]
        return self.consistency == "synchronous"

    @property
    def by_rounds(self) -> bool:
        """Whether servers take one step along the average of several pushes."""
        return self.consistency in ("synchronous", "backup_workers")

    @override
    def servers(self) -> int:
        return self.num_servers

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        messages(self.compression, "parameter_server")
        problem.traits.refuse_constraints("algorithm=parameter_server")
        has_residual = self.consistency == "backup_workers" and self.compression.remembers
        rule = "must be false with algorithm.consistency=backup_workers: feedback would be lost with late pushes"
        require(not has_residual, "algorithm.compression.error_feedback", rule, has_residual)
        if self.consistency == "backup_workers" and num_workers > 1:
            rule = f"must be less than hardware.num_workers={num_workers}"
            require(self.backups < num_workers, "algorithm.backups", rule, self.backups)
        notes = self._check_shards(problem) if self.num_servers > 1 else []
        used = {"staleness": "bounded_staleness", "backups": "backup_workers"}
        unused = [name for name, policy in used.items() if self.consistency != policy]
        unused += ["staleness_aware"] * self.by_rounds
        because = f"algorithm.consistency={self.consistency}"
        return Preflight(notes=notes, unused=dict.fromkeys(unused, because), period=1)

    def _check_shards(self, problem: Problem) -> list[str]:
        """Refuse settings that need a single server, and return a warning if some servers get no shard."""
        clips_apart = self.consistency == "backup_workers" and self.max_grad_norm is not None
        rule = "must be 1 with backup_workers and algorithm.max_grad_norm, as servers would average different pushes"
        require(not clips_apart, "algorithm.num_servers", rule, self.num_servers)
        layout = layout_of(shapes_of(problem) if problem.is_fake else problem.build_model(torch.device("cpu"), seed=0))
        size = sum(slot.shape.numel() for slot in layout)
        rule = f"must be at most {size}, the parameters of the model"
        require(self.num_servers <= size, "algorithm.num_servers", rule, self.num_servers)
        busy = len(self._shards(layout))
        idle = f"algorithm.num_servers={self.num_servers}: the optimizer needs whole parameters, so {busy} get any"
        return [idle] * (busy < self.num_servers)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed))
        compressor, shards = messages(self.compression, "parameter_server"), self._shards(model.layout)
        headers = {code: model.gradient.new_full((1,), code) for code in (LEAVES, GOES_ON, LISTS_UNUSED)}
        servers = [
            (server, model.gradient[shard], compressor.sender(worker.generator), model.weights[shard])
            for server, shard in enumerate(shards, start=worker.num_workers)
        ]
        sent: dict[str, list[str]] = {}  # from the first step on, "unused": the parameters last listed for the servers
        senders = {f"sender{server}": sender for server, _, sender, _ in servers}
        worker.state.track(weights=model.weights, sent=sent, **senders)
        for _ in worker.state.intervals():
            for batch in worker.batches(problem, self.batch_size):
                model.backward(batch)
                if not self.by_rounds:
                    model.clip()
                unused, listed = model.unused.names(), sent.get("unused", [])
                if sent and not self.compression.is_exact:  # compression delays parts of earlier gradients
                    unused = [name for name in unused if name in listed]
                code = GOES_ON if unused == listed else LISTS_UNUSED
                pulls = [dist.irecv(part, server) for server, _, _, part in servers]  # gloo only sends to waiting ranks
                pushes = [
                    dist.isend(announce(joined(headers[code], sender.encode(part)), code), server)
                    for server, part, sender, _ in servers
                ]
                if unused != listed:
                    pushes += _list_unused(unused, model, shards, worker.num_workers)
                sent["unused"] = unused
                model.zero_grad()  # the pushes are copies
                _wait([*pushes, *pulls])
                worker.observe(model.weights, len(batch), updates=int(self.synchronous))
            # The last push has the usual size. It bypasses the sender, so that error feedback does not change.
            zeros = [part if compressor.is_exact else _zero_bytes(compressor, part) for _, part, _, _ in servers]
            _wait(
                [
                    dist.isend(announce(joined(headers[LEAVES], each), LEAVES), server)
                    for server, each in enumerate(zeros, worker.num_workers)
                ]
            )

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        model, number = problem.build_model(worker.device, worker.seed), worker.rank - worker.num_workers
        shards = self._shards(layout_of(model))
        if number < len(shards):
            weights = flat_parameters(model)[shards[number]].clone()
            layout = layout_of_shard(layout_of(model), shards[number].start, shards[number].stop)
            del model
            server = Server(self, worker, weights, layout, len(shards))
            worker.state.track(server=server)
            for _ in worker.state.intervals():
                server.run()

    def _shards(self, layout: Sequence[Slot]) -> list[slice]:
        """Return the shard of the flat weights of each server that has one."""
        if self.optimizer.is_elementwise:
            return self._parts(layout[-1].stop)
        return [shard for shard in whole_parameter_shards(layout, self.num_servers) if shard.start < shard.stop]

    def _parts(self, num_parameters: int) -> list[slice]:
        """Return equal shards of the flat weights, one for each server."""
        ends = [num_parameters * server // self.num_servers for server in range(self.num_servers + 1)]
        return [slice(begin, end) for begin, end in pairwise(ends)]


def _zero_bytes(compressor: Compressor, vector: torch.Tensor) -> torch.Tensor:
    return vector.new_zeros(compressor.num_bytes(vector), dtype=torch.uint8)


def _list_unused(
    unused: Sequence[str], model: FlatModel, shards: Sequence[slice], first_server: int
) -> list[dist.Work | None]:
    """Begin to send each server a flag for each parameter of its shard: whether this worker has not used it."""
    sends = []
    for server, shard in enumerate(shards, start=first_server):
        flags = [slot.name in unused for slot in layout_of_shard(model.layout, shard.start, shard.stop)]
        message = announce(model.weights.new_tensor(flags, dtype=torch.uint8), *flags)
        sends.append(dist.isend(message, server, tag=UNUSED_TAG))
    return sends


def _wait(works: Sequence[dist.Work | None]) -> None:
    for work in works:
        assert work is not None  # None only for a rank outside the group
        work.wait()
