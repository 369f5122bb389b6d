"""A data parallel group of workers that reduces each bucket to its leader during the backward pass."""

from collections.abc import Collection
from typing import override

import torch
import torch.distributed as dist

from algorithms.parts.replica.flat import SingleReplica
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.step.unused import MARK, still_marked
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples


class ReducingReplica(SingleReplica):
    """The replica of `algorithm/inner=all_reduce` if pushes have buckets. Only servers update its weights."""

    def __init__(self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem) -> None:
        super().__init__(algorithm, mesh, worker, problem, steps=False)
        inner_axes = [axis.name for axis in mesh.axes if axis.name != "replica"]
        with worker.clock.paused():
            self._inside = mesh.group(*inner_axes)  # the workers of this replica
        self._leader = self.index * self.size
        worker.sampler.claim_together(mesh.ranks(*inner_axes), self.size)

    def reduce_bucket(self, bucket: slice) -> None:
        """Give the leader the group's mean of a complete bucket. Unused parameters get the `MARK` of step/unused.py."""
        model = self.flat_model
        unused = set(model.unused.names())
        for slot in model.layout:
            if slot.name in unused and slot.start < bucket.stop and bucket.start < slot.stop:
                model.gradient[max(slot.start, bucket.start) : min(slot.stop, bucket.stop)].fill_(MARK)
        values = model.gradient[bucket] if bucket.start < bucket.stop else model.gradient.new_zeros(1)
        dist.reduce(values, self._leader, group=self._inside)
        if self.is_leader:
            values /= self.size

    @override
    def gradient(self) -> tuple[torch.Tensor, Collection[str]]:
        gradient, unused = super().gradient()
        return gradient, still_marked(unused, gradient, self.whole_layout)

    @override
    def scatter(self, whole: torch.Tensor) -> torch.Tensor:
        dist.broadcast(whole, self._leader, group=self._inside)
        return whole

    @override
    def samples(self, batch: Samples) -> int:
        return len(batch) * self.size
