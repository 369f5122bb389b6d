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

A pull is the answer to a push. With `pull_every` = n only every n-th push is answered, and in between a worker steps
along its own gradients, with its own copy of the optimizer. With `push_buckets` a push begins during the backward pass.
Synchronous servers then update and answer each bucket at once, unless clipping or the optimizer needs more of g.

Each server decides alone: with several, and unless synchronous, shards of w may have seen different pushes.
Pushes may be compressed, each server's shard by itself; pulls are not. With `max_grad_norm` the servers clip the
average of a round, and without rounds each worker clips its push.

A worker that returns from an absence pulls first. Bounded staleness and rounds treat an absent worker as a slow one.

With `algorithm/inner` a group of workers takes the place of worker r. Its leader gathers the group's mean gradient,
pushes and pulls, and scatters the weights.
"""

from dataclasses import dataclass
from typing import ClassVar, Literal, override

from twinclock import (
    Combining,
    Compression,
    Count,
    Mean,
    Natural,
    Optimizer,
    Preflight,
    Problem,
    Server,
    ServerAlgorithm,
    Worker,
    optional,
    require,
)

Consistency = Literal["synchronous", "backup_workers", "asynchronous", "bounded_staleness"]


@dataclass(frozen=True)
class ParameterServer(ServerAlgorithm):
    """Workers push gradients to servers, each of which holds a shard of the model.

    Args:
        consistency: when servers update the weights and answer workers.
        staleness: with bounded_staleness, the number of pushes s that a worker may be ahead of the slowest.
        backups: with backup_workers, the number of late pushes b that a round drops; less than the number of workers.
        staleness_aware: whether to divide the learning rate by the gradient's staleness where it exceeds 1 (Zhang,
            Gupta, Lian and Liu, IJCAI 2016, equation 6). Pushes in rounds are never stale.
        compression: how pushes are compressed.
        optimizer: updates the weights on the servers.
        pull_every: the number of pushes n for each pull.
        combining: the rule that makes one gradient of the pushes of a round.
    """

    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    supports_sparse_gradients: ClassVar[bool] = True  # only the used and changed rows of a sparse embedding travel

    consistency: Consistency
    staleness: Natural
    backups: Natural
    staleness_aware: bool
    compression: Compression
    optimizer: Optimizer
    pull_every: Count = optional(1)
    combining: Combining = optional(Mean())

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
    def answers_buckets(self) -> bool:
        updates_buckets_alone = self.optimizer.is_elementwise and self.max_grad_norm is None  # else it needs all of g
        return self.synchronous and self.push_buckets > 1 and updates_buckets_alone and self.combining.is_mean

    @override
    def count_stale_updates(self, num_workers: int) -> int:
        return 1 if self.by_rounds else self.num_replicas(num_workers)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem, steps=self.pull_every > 1)  # only then does a worker take steps itself
        servers = self.connect(worker, replica, pull_every=self.pull_every)
        for _ in worker.state.intervals():
            for batch in replica.batches():
                if worker.presence.has_returned:  # from an absence, so its weights are out of date
                    replica.weights.write(replica.scatter(servers.pull_weights()))
                servers.backward(batch)  # calls replica.backward, and pushes each of `push_buckets` once it is complete
                gradient, unused = replica.gradient()  # `unused` names the parameters that got no gradient
                if not self.by_rounds:
                    self.clip_(gradient)
                servers.send_gradient(gradient, unused)  # push
                if self.pull_every > 1:  # between pulls, the worker steps along its own gradients
                    replica.step()
                replica.zero_grad()
                weights = servers.receive_weights()  # pull, if one is due
                replica.weights.write(replica.scatter(weights))
                if self.synchronous:  # the harness counts this step once for every worker's batch
                    worker.observe(weights, len(batch), updates=1)
                elif replica.is_leader:  # the leader counts its replica's samples, and a server counts the updates
                    worker.observe(weights, replica.samples(batch), updates=0)
            servers.disconnect()

    @override
    def serve(self, worker: Worker, problem: Problem) -> None:
        server = self.build_server(worker, problem)
        if server is None:
            return
        for _ in worker.state.intervals():
            if self.by_rounds:
                self._serve_rounds(server, worker)
            else:
                self._serve_each_push(server, self.pull_every)

    def _serve_each_push(self, server: Server, pull_every: int = 1) -> None:
        """Take a step along every push, and answer the workers that are not too far ahead."""
        is_unbounded = self.consistency == "asynchronous"
        # A lead is the pushes by which a worker is ahead of the slowest. An answer allows `pull_every` more pushes.
        most_lead = self.staleness - (pull_every - 1)
        for sender in server.receive_pushes():
            if sender is not None:  # None means that a worker has left, so those that waited for it may be answered
                divisor = max(1, server.staleness(sender)) if self.staleness_aware else 1
                server.apply_push(self.learning_rate / divisor)
            server.answer([rank for rank in server.waiting if is_unbounded or server.lead(rank) <= most_lead])

    def _serve_rounds(self, server: Server, worker: Worker) -> None:
        """Take a step along the mean of enough fresh pushes, and answer the workers whose weights are out of date."""
        has_backups = self.consistency == "backup_workers"
        enough = self._count_round_pushes(worker.num_workers)
        for sender in server.receive_pushes():
            if sender is not None:  # None means that a worker has left, which may complete the round
                is_late = server.staleness(sender) > 0
                if has_backups:
                    worker.measure("async/dropped", int(is_late))
                if is_late:
                    server.answer([sender])
                else:
                    server.collect_push()
            if server.num_collected >= min(enough, len(server.present)):
                # After workers have left, a round has fewer pushes. Each push keeps its weight, or noise would grow.
                weight = server.num_collected / enough if has_backups else 1
                server.apply_mean(self.learning_rate * weight)
                server.answer(server.waiting)

    def _count_round_pushes(self, num_workers: int) -> int:
        """Return the number of pushes that make a step. A single worker has no backups."""
        backups = self.backups if self.consistency == "backup_workers" else 0
        return max(1, self.num_replicas(num_workers) - backups)

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        notes = self.check_servers(problem)
        self._check_exchanges()
        if self.consistency == "backup_workers":
            self._check_backups(num_workers)
        notes += self._check_combining(num_workers)
        policy_that_uses = {"staleness": "bounded_staleness", "backups": "backup_workers"}
        unused = [setting for setting, policy in policy_that_uses.items() if self.consistency != policy]
        if self.by_rounds:
            unused.append("staleness_aware")
        because = f"algorithm.consistency={self.consistency}"
        return Preflight(notes=notes, unused=dict.fromkeys(unused, because), period=self.pull_every)

    def _check_exchanges(self) -> None:
        """Refuse `pull_every` > 1 and `push_buckets` > 1 where other settings rule them out."""
        self.require_single_workers("pull_every")
        if self.by_rounds:
            rule = f"must be 1 with algorithm.consistency={self.consistency}, whose rounds take only fresh gradients"
            require(self.pull_every == 1, "algorithm.pull_every", rule, self.pull_every)
        elif self.max_grad_norm is not None:
            rule = "must be 1 with algorithm.max_grad_norm unless servers average rounds, as a worker clips its push"
            require(self.push_buckets == 1, "algorithm.push_buckets", rule, self.push_buckets)
        if self.consistency == "bounded_staleness":
            rule = f"must be at most algorithm.staleness + 1 = {self.staleness + 1}, as workers wait only at pulls"
            require(self.pull_every <= self.staleness + 1, "algorithm.pull_every", rule, self.pull_every)

    def _check_combining(self, num_workers: int) -> list[str]:
        """Refuse any `combining` but the mean if servers do not work in rounds, and return the rule's warnings."""
        rule = "must be synchronous or backup_workers unless algorithm/combining=mean, as a rule needs several pushes"
        require(self.by_rounds or self.combining.is_mean, "algorithm.consistency", rule, self.consistency)
        pushes = self._count_round_pushes(num_workers)
        return self.combining.check(pushes) if pushes > 1 else []

    def _check_backups(self, num_workers: int) -> None:
        """Refuse settings that cannot work if late pushes are dropped."""
        rule = "must be false with algorithm.consistency=backup_workers: feedback would be lost with late pushes"
        require(not self.compression.remembers, "algorithm.compression.error_feedback", rule, True)
        if num_workers > 1:
            count = self.num_replicas(num_workers)
            limit = f"hardware.num_workers={count}" if count == num_workers else f"the {count} replicas"
            require(self.backups < count, "algorithm.backups", f"must be less than {limit}", self.backups)
        rule = "must be 1 with backup_workers and algorithm.max_grad_norm, as servers would average different pushes"
        require(self.num_servers == 1 or self.max_grad_norm is None, "algorithm.num_servers", rule, self.num_servers)
