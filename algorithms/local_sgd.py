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
groups average uncompressed models.

The model that is evaluated is the mean of all w_i. The harness computes it with the clock stopped; the algorithm sends
nothing for it, and no worker has it. `stat/consensus_distance` tells how far the models are apart. (DiLoCo's authors
evaluate x of the last round.)

With H = 1 and plain or heavy-ball inner steps this is `all_reduce`, because both are linear in the gradients.
"""

from dataclasses import dataclass
from typing import ClassVar

import torch
import torch.distributed as dist
from typing_extensions import override

from algorithms.base import Axis, Preflight
from algorithms.parts.compression.averaging import WholeMean
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.rules import Count, Natural, NonNegative, Positive


@dataclass(frozen=True)
class LocalSGD(GradientAlgorithm):
    """Average the models of all workers after every `period` steps.

    Args:
        period: the steps of a worker between two averages, H.
        growth: the number of steps by which every period is longer than the one before.
        all_reduce_epochs: the epochs at the beginning in which every step is averaged.
        group_size: the number of workers, with neighbouring ranks, that average among themselves; 1 for no groups. The
            last group may be smaller.
        group_rounds: every n-th average is over all workers; the others are within groups.
        compression: how the changes that all workers average are compressed.
        optimizer: updates the model of each worker.
        schedule: multiplies the learning rate of these steps as training goes on.
        outer: the optimizer that updates x with the pseudogradient, which is the average change.
        outer_learning_rate: its learning rate; 1 gives the average if `outer` is plain SGD.
    """

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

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

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        """Whether outer steps are plain averages of uncompressed changes."""
        return self.compression.is_exact and self.outer.is_plain and self.outer_learning_rate == 1

    def steps(self, rounds: int, epoch: float) -> int:
        """Return the steps until the next average, H.

        Args:
            rounds: the number of averages so far, without those of `all_reduce_epochs`.
            epoch: the epochs that all workers have done before.
        """
        return 1 if epoch < self.all_reduce_epochs else self.period + self.growth * rounds

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        unused = {"group_rounds": "algorithm.group_size=1"} if self.group_size == 1 else {}
        if problem.is_fake:
            self._require_one_period()
        if num_workers == 1:
            return Preflight(unused=unused, period=self.period * (self.group_rounds if self.group_size > 1 else 1))
        notes, size = [], f"algorithm.group_size={self.group_size}"
        if self.group_size >= num_workers:
            notes.append(f"{size} makes one group of all {num_workers} workers")
        elif left := num_workers % self.group_size:
            notes.append(f"{size} does not divide {num_workers} workers: the last group has {left}")
        rounds = self.group_rounds if 1 < self.group_size < num_workers else 1
        first = rounds * self.period + self.growth * rounds * (rounds - 1) // 2
        steps = -(-round(epochs * problem.num_samples) // (self.batch_size * num_workers))
        if steps < first and not self.all_reduce_epochs:
            which = f"algorithm.period={self.period}" + f" and algorithm.group_rounds={rounds}" * (rounds > 1)
            late = (
                f"all workers would average after {first} steps each, and budget.epochs={epochs:g} ends after {steps}"
            )
            notes.append(f"{which}: {late}: they never do")
        period = self.period * (self.group_rounds if self.group_size > 1 else 1)
        return Preflight(self._axes(num_workers), notes=notes, unused=unused, period=period)

    def _require_one_period(self) -> None:
        """Refuse to predict a run whose period changes, since its mean step depends on its length."""
        rule = "must be 0 for a prediction, which is the mean over one period: predict each algorithm.period by itself"
        require(not self.growth, "algorithm.growth", rule, self.growth)
        rule = "must be 0 for a prediction, which is the mean over one period: predict them with algorithm.period=1"
        require(not self.all_reduce_epochs, "algorithm.all_reduce_epochs", rule, self.all_reduce_epochs)

    def _axes(self, num_replicas: int) -> list[Axis]:
        """Return the mesh of the replicas. They are symmetric unless the last group is smaller."""
        size = min(self.group_size, num_replicas)
        if num_replicas % size:
            return [Axis(num_replicas)]
        return [Axis(num_replicas // size, alike=True), Axis(size, alike=True)]

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        model = FlatModel(self, problem, problem.build_model(worker.device, worker.seed))
        weights, gradient = model.weights, model.gradient
        inner = FlatOptimizer(self.optimizer, weights, gradient, self.learning_rate)
        common, pseudogradient = weights.clone(), torch.zeros_like(weights)
        outer = FlatOptimizer(self.outer, common, pseudogradient, self.outer_learning_rate, model.layout)
        averaging, group = self.compression.averaging(model.module, worker), self._group(worker)
        done = {"rounds": 0, "local_steps": 0}
        worker.state.track(weights=weights, common=common, inner=inner, outer=outer, averaging=averaging, done=done)
        for batch in worker.batches(problem, self.batch_size):
            model.backward(batch)
            model.step(inner, self.learning_rate * self.schedule.at(worker))
            done["local_steps"] += 1
            if done["local_steps"] == self.steps(done["rounds"], worker.sampler.elapsed_epochs):
                done["local_steps"] = 0
                done["rounds"] += worker.sampler.elapsed_epochs >= self.all_reduce_epochs
                if group is None or done["rounds"] % self.group_rounds == 0:
                    torch.sub(common, weights, out=pseudogradient)
                    averaging.average_(pseudogradient)
                    outer.step()
                    weights.copy_(common)
                else:
                    WholeMean(group).average_(weights)
            worker.observe(weights, len(batch))

    def _group(self, worker: Worker) -> dist.ProcessGroup | None:
        """Return the process group of this worker's group, or None without groups. All workers make all groups."""
        if self.group_size == 1:
            return None
        ranks = list(range(worker.num_workers))
        groups = [dist.new_group(ranks[first : first + self.group_size]) for first in ranks[:: self.group_size]]
        return groups[worker.rank // self.group_size]
