"""Local SGD: every worker trains alone, and models are averaged periodically (Stich, ICLR 2019, Algorithm 1).

    worker i:  loop H times:  w_i <- step of the inner optimizer along its own gradient
               pseudogradient <- mean over workers of (x - w_i)
               x <- step of the outer optimizer along the pseudogradient;  w_i <- x

This is DiLoCo (Douillard et al., arXiv:2311.08105, Algorithm 1), with AdamW as the inner and Nesterov as the outer
optimizer. With plain outer steps of learning rate 1, x becomes the average of the models. The period H may change:

    post-local  H = 1 until an epoch, from then on `period` (Lin et al., ICLR 2020, section 3)
    growing     H = period + growth * (rounds so far) (Spiridonoff et al., NeurIPS 2021, section 4)
    hierarchical  only groups of workers average at the end of a round, all of them at every `group_rounds`-th (Lin et
                al., ICLR 2020, appendix on hierarchical local SGD)

Changes may be compressed, which with error feedback is Qsparse-local-SGD (Basu et al., NeurIPS 2019, Algorithm 1);
groups average uncompressed models. `algorithm/combining` replaces the mean of the changes, for example by their median.

The model that is evaluated is the mean of all w_i. The harness computes it with the clock stopped; the algorithm sends
nothing for it, and no worker has it. `stat/consensus_distance` tells how far the models are apart. With evaluate=outer
the evaluated model is x of the last round, as in DiLoCo's papers.

With `algorithm/inner` a group of workers takes the place of worker i, and each of them averages its shard.

With H = 1 and plain or heavy-ball inner steps this is `all_reduce`, because both are linear in the gradients.
"""

from dataclasses import dataclass
from typing import ClassVar, Literal, cast, override

import torch
import torch.distributed as dist

from twinclock import (
    Axis,
    Combining,
    Compression,
    Count,
    FlatOptimizer,
    Mean,
    Natural,
    NonNegative,
    Optimizer,
    OuterAlgorithm,
    Positive,
    Preflight,
    Problem,
    Replica,
    Schedule,
    Worker,
    optional,
    require,
)


@dataclass(frozen=True)
class LocalSGD(OuterAlgorithm):
    """Average the models of all workers after every `period` steps.

    Args:
        period: H, the number of local steps between two averagings.
        growth: the number of steps by which every period is longer than the one before.
        all_reduce_epochs: the number of initial epochs in which models are averaged after every step.
        group_size: the number of neighbouring replicas that average among themselves; 1 for no groups. The
            last group may be smaller.
        group_rounds: every `group_rounds`-th average is over all workers; the others are within groups.
        compression: how the changes that all workers average are compressed.
        optimizer: updates the model of each worker.
        schedule: the learning rate schedule of the inner steps.
        outer: the optimizer that updates x with the pseudogradient, which is the average change.
        outer_learning_rate: the learning rate of `outer`; 1 gives the average if `outer` is plain SGD.
        evaluate: which model is evaluated: the mean of the replicas, or the outer weights x.
        combining: the rule that makes the pseudogradient of the changes of all replicas.
    """

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    period: Count
    growth: Natural
    all_reduce_epochs: NonNegative
    group_size: Count
    group_rounds: Count
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule
    outer: Optimizer
    outer_learning_rate: Positive
    evaluate: Literal["mean", "outer"] = optional("mean")
    combining: Combining = optional(Mean())

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        """Whether outer steps are plain averages of uncompressed changes, and every step is evaluated."""
        averages = self.compression.is_exact and self.outer.is_plain and self.outer_learning_rate == 1
        return averages and self.combining.is_mean and self.evaluate == "mean"

    def steps(self, rounds: int, epoch: float) -> int:
        """Return H, the number of local steps until the next averaging.

        Args:
            rounds: the number of averagings so far, not counting those during `all_reduce_epochs`.
            epoch: the number of epochs that all workers together have completed.
        """
        return 1 if epoch < self.all_reduce_epochs else self.period + self.growth * rounds

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem)
        weights = replica.weights
        group = self._join_group(replica)
        common = weights.read().clone()  # x
        pseudogradient = torch.zeros_like(common)
        outer = FlatOptimizer(self.outer, common, pseudogradient, self.outer_learning_rate, weights.layout)
        averaging = replica.averaging(self.compression, self.combining)
        done = {"rounds": 0, "local_steps": 0}  # a dict, so that a checkpoint can restore the counts in place
        worker.state.track(common=common, outer=outer, averaging=averaging, done=done)
        for batch in replica.batches():
            replica.train(batch)
            done["local_steps"] += 1
            if done["local_steps"] == self.steps(done["rounds"], worker.sampler.elapsed_epochs):
                done["local_steps"] = 0
                if worker.sampler.elapsed_epochs >= self.all_reduce_epochs:
                    done["rounds"] += 1
                if group is None or done["rounds"] % self.group_rounds == 0:
                    torch.sub(common, weights.read(), out=pseudogradient)
                    averaging.average_(pseudogradient)  # an all-reduce, unless `compression` or `combining` is set
                    outer.step()
                    weights.write(common)
                else:  # only the replica's group averages
                    total = weights.read()
                    dist.all_reduce(total, group=group)
                    weights.write(total.div_(group.size()))
            replica.observe(batch, common if self.evaluate == "outer" else None)

    def _join_group(self, replica: Replica) -> dist.ProcessGroup | None:
        """Return the process group of the workers with this shard in this group of replicas; None without groups."""
        if self.group_size == 1:
            return None
        first = replica.index - replica.index % self.group_size
        members = range(first, min(first + self.group_size, replica.count))
        return cast(dist.ProcessGroup, dist.new_group(list(map(replica.peer, members)), use_local_synchronization=True))

    @override
    def outer_preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        if problem.is_fake:
            self._require_one_period()
        rule = "must be 1 unless algorithm/combining=mean, since groups would average without the rule"
        require(self.group_size == 1 or self.combining.is_mean, "algorithm.group_size", rule, self.group_size)
        unused = {"group_rounds": "algorithm.group_size=1"} if self.group_size == 1 else {}
        period = self.period * (self.group_rounds if self.group_size > 1 else 1)
        notes = self._list_warnings(problem, num_workers, epochs) if num_workers > 1 else []
        count = self.num_replicas(num_workers)
        first_average = self._find_first_average(count)
        axes = self._describe_mesh(count)
        return Preflight(axes, notes=notes, unused=unused, period=period, first_average=first_average)

    def _count_first_rounds(self, num_replicas: int) -> int:
        """Return the number of rounds until all replicas average, and not only their groups."""
        return self.group_rounds if 1 < self.group_size < num_replicas else 1

    def _find_first_average(self, num_replicas: int) -> int:
        """Return the step in which all replicas first average."""
        if self.all_reduce_epochs:
            return 1
        rounds = self._count_first_rounds(num_replicas)
        return rounds * self.period + self.growth * rounds * (rounds - 1) // 2  # the sum of H over these rounds

    def _list_warnings(self, problem: Problem, num_workers: int, epochs: float) -> list[str]:
        """Return warnings about the first epochs, uneven groups, and a budget that ends before the first average."""
        notes = []
        if self.all_reduce_epochs and (not self.optimizer.is_linear or self.max_grad_norm):
            averages = f"algorithm.all_reduce_epochs={self.all_reduce_epochs:g} averages weights, and not gradients"
            cause = "algorithm.max_grad_norm" if self.optimizer.is_linear else "an optimizer such as Adam"
            notes.append(f"{averages}: with {cause}, those epochs differ from algorithm=all_reduce")
        size = f"algorithm.group_size={self.group_size}"
        count = self.num_replicas(num_workers)
        members = f"{count} {'workers' if count == num_workers else 'replicas'}"
        if self.group_size >= count > 1:
            notes.append(f"{size} makes one group of all {members}")
        elif count > 1 and count % self.group_size:
            notes.append(f"{size} does not divide {members}: the last group has {count % self.group_size}")
        rounds = self._count_first_rounds(count)
        first_average = self._find_first_average(count)
        steps = self.steps_of_replica(problem, num_workers, epochs)
        if steps < first_average and not problem.is_fake:
            settings = f"algorithm.period={self.period}"
            if rounds > 1:
                settings += f" and algorithm.group_rounds={rounds}"
            late = f"all workers would average after {first_average} steps each"
            ends = f"budget.epochs={epochs:g} ends after {steps}"
            consequence = ", and the initial model is evaluated" if self.evaluate == "outer" else ""
            notes.append(f"{settings}: {late}, and {ends}: they never do{consequence}")
        return notes

    def _require_one_period(self) -> None:
        """Refuse to predict a run whose period changes, since its mean step depends on its length."""
        rule = "must be 0 for a prediction, which is the mean over one period: predict each algorithm.period by itself"
        require(not self.growth, "algorithm.growth", rule, self.growth)
        rule = "must be 0 for a prediction, which is the mean over one period: predict them with algorithm.period=1"
        require(not self.all_reduce_epochs, "algorithm.all_reduce_epochs", rule, self.all_reduce_epochs)

    def _describe_mesh(self, num_replicas: int) -> list[Axis]:
        """Return the mesh of the replicas. They are symmetric unless the last group is smaller."""
        size = min(self.group_size, num_replicas)
        if num_replicas % size:
            return [Axis(num_replicas)]
        return [Axis(num_replicas // size, alike=True), Axis(size, alike=True)]
