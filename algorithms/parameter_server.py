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

A push and the next pull are one exchange here, so every gradient is computed at the weights that its worker pulled
last. Each server decides alone: with several, and unless synchronous, shards of w may have seen different pushes.
Pushes may be compressed, each server's shard by itself; pulls are not. With `max_grad_norm` the servers clip the
average of a round, and without rounds each worker clips its push.

With `algorithm/inner` a group of workers takes the place of worker r. Its leader gathers the group's mean gradient,
pushes and pulls, and scatters the weights.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import ClassVar, Literal

from typing_extensions import override

from algorithms.base import Preflight
from algorithms.flat import flat_parameters
from algorithms.parts.compression.compressor import Compression, messages
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.coupling import notes_of_coupling, takes_whole_model
from algorithms.parts.optimizers.schedules import Constant, Schedule
from algorithms.parts.replica.inner import SingleWorker
from algorithms.parts.replica.outer import OuterAlgorithm
from algorithms.parts.servers.client import Client, wait
from algorithms.parts.servers.server import Server
from algorithms.parts.step.gradient import clip_flat_
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.outline import whole_layout
from harness.rules import Count, Natural, optional
from harness.state.parameters import Slot, layout_of, layout_of_shard, whole_parameter_shards
from harness.state.watched_parameters import Kind

Consistency = Literal["synchronous", "backup_workers", "asynchronous", "bounded_staleness"]


@dataclass(frozen=True)
class ParameterServer(OuterAlgorithm):
    """Workers push gradients to servers, each of which holds a shard of the model.

    Args:
        num_servers: the number of servers, each with an equal shard of the weights. Shards consist of whole parameters
            if the optimizer is not elementwise.
        consistency: when servers update the weights and answer workers.
        staleness: with bounded_staleness, the number of pushes s that a worker may be ahead of the slowest.
        backups: with backup_workers, the number of late pushes b that a round drops; less than the number of workers.
        staleness_aware: whether to divide the learning rate by the gradient's staleness where it exceeds 1 (Zhang,
            Gupta, Lian and Liu, IJCAI 2016, equation 6). Pushes in rounds are never stale.
        compression: how pushes are compressed.
        optimizer: updates the weights on the servers.
        schedule: the learning rate schedule, which advances with the samples of the pushes that a server has received.
    """

    tracks_state: ClassVar[bool] = True

    num_servers: Count
    consistency: Consistency
    staleness: Natural
    backups: Natural
    staleness_aware: bool
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule = optional(Constant(warmup_epochs=0.0, warmup_start=0.1))

    @property
    @override
    def synchronous(self) -> bool:  # type: ignore[override]
        return self.consistency == "synchronous"

    @property
    def by_rounds(self) -> bool:
        """Whether servers take one step along the average of several pushes."""
        return self.consistency in ("synchronous", "backup_workers")

    @property
    @override
    def loses_writes_to(self) -> tuple[Kind, ...]:
        return ("trainable",) if isinstance(self.inner, SingleWorker) else super().loses_writes_to

    @override
    def servers(self) -> int:
        return self.num_servers

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        messages(self.compression, "parameter_server")
        problem.traits.refuse_constraints("algorithm=parameter_server")
        has_residual = self.consistency == "backup_workers" and self.compression.remembers
        rule = "must be false with algorithm.consistency=backup_workers: feedback would be lost with late pushes"
        require(not has_residual, "algorithm.compression.error_feedback", rule, has_residual)
        if self.consistency == "backup_workers" and num_workers > 1:
            count = self.num_replicas(num_workers)
            rule = f"must be less than the {count} replicas"
            rule = f"must be less than hardware.num_workers={count}" if count == num_workers else rule
            require(self.backups < count, "algorithm.backups", rule, self.backups)
        notes = self._check_shards(problem) if self.num_servers > 1 else []
        used = {"staleness": "bounded_staleness", "backups": "backup_workers"}
        unused = [name for name, policy in used.items() if self.consistency != policy]
        if self.by_rounds:
            unused.append("staleness_aware")
        because = f"algorithm.consistency={self.consistency}"
        return Preflight(notes=notes, unused=dict.fromkeys(unused, because), period=1)

    def _check_shards(self, problem: Problem) -> list[str]:
        """Refuse settings that need a single server, and return a warning if some servers get no shard."""
        clips_apart = self.consistency == "backup_workers" and self.max_grad_norm is not None
        rule = "must be 1 with backup_workers and algorithm.max_grad_norm, as servers would average different pushes"
        require(not clips_apart, "algorithm.num_servers", rule, self.num_servers)
        layout = whole_layout(problem)
        size = sum(slot.shape.numel() for slot in layout)
        rule = f"must be at most {size}, the number of parameters"
        require(self.num_servers <= size, "algorithm.num_servers", rule, self.num_servers)
        if notes := notes_of_coupling(self.optimizer, self.num_servers, "one server has the whole model"):
            return notes
        busy = len(self._shards(layout))
        idle = f"algorithm.num_servers={self.num_servers}: the optimizer needs unsplit tensors, so {busy} are used"
        return [idle] if busy < self.num_servers else []

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem, steps=False)
        compressor = messages(self.compression, "parameter_server")
        weights = replica.gather(replica.weights.read())
        layout = replica.whole_layout
        shards = self._shards_in_run(layout, worker)
        servers = Client(worker, compressor, weights, layout, shards if replica.is_leader else [])
        for _ in worker.state.intervals():
            for batch in replica.batches():
                replica.backward(batch)
                gradient, unused = replica.gradient()
                if not self.by_rounds:
                    clip_flat_(gradient, self.max_grad_norm)
                pulls = servers.pull()
                pushes = servers.push(gradient, unused)
                replica.zero_grad()
                wait(pushes + pulls)
                replica.weights.write(replica.scatter(weights))
                if replica.is_leader:
                    samples = len(batch) if self.synchronous else replica.samples(batch)
                    worker.observe(weights, samples, updates=int(self.synchronous))
            wait(servers.leave())

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        model = problem.build_model(worker.device, worker.seed)
        number = worker.rank - worker.num_workers
        shards = self._shards_in_run(layout_of(model), worker)
        if number < len(shards):
            weights = flat_parameters(model)[shards[number]].clone()
            layout = layout_of_shard(layout_of(model), shards[number].start, shards[number].stop)
            del model
            push_epochs = self.step_samples(worker.num_workers) / problem.num_samples
            server = Server(self, worker, weights, layout, len(shards), push_epochs)
            worker.state.track(server=server)
            for _ in worker.state.intervals():
                server.run()

    def _shards_in_run(self, layout: Sequence[Slot], worker: Worker) -> list[slice]:
        """Return the result of `_shards`, or a single shard if the optimizer needs all parameters."""
        is_whole = self.num_servers > 1 and takes_whole_model(self.optimizer, worker)
        return [slice(0, layout[-1].stop)] if is_whole else self._shards(layout)

    def _shards(self, layout: Sequence[Slot]) -> list[slice]:
        """Return each server's slice of the flat weights, leaving out servers that get none."""
        if self.optimizer.is_elementwise:
            return self._parts(layout[-1].stop)
        return [shard for shard in whole_parameter_shards(layout, self.num_servers) if shard.start < shard.stop]

    def _parts(self, num_parameters: int) -> list[slice]:
        """Return equal shards of the flat weights, one for each server."""
        ends = [num_parameters * server // self.num_servers for server in range(self.num_servers + 1)]
        return [slice(begin, end) for begin, end in pairwise(ends)]
