"""A replica of several workers, which take the step of `all_reduce`, `fsdp` or `parallel_3d` among themselves."""

from collections.abc import Collection
from contextlib import AbstractContextManager, nullcontext
from math import prod

import torch
import torch.distributed as dist
from typing_extensions import override

from algorithms.parts.replica.replica import Replica, Vector
from algorithms.parts.replica.weights import Piece, Weights
from algorithms.parts.split_models.local_parameters import observed_part
from algorithms.parts.split_models.local_weights import SplitStep
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.step.unused import still_marked
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.contract.inner_work import inner_work
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.outline import whole_layout
from harness.state.random_streams import RandomStream


class SplitReplica(Replica):
    """A replica whose workers divide its batch, its model or both.

    Args:
        step: this worker's part of the model, built on the mesh.
    """

    def __init__(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, step: SplitStep
    ) -> None:
        super().__init__(algorithm, mesh, worker, problem)
        self._step = step
        self._local = step.local
        self.module = step.model
        inside = [axis for axis in mesh.axes if axis.name != "replica"]
        self._batches = prod(axis.size for axis in inside if axis.own_batches)
        worker.state.track(shards=step.local)
        with worker.clock.paused():
            self.group = mesh.group("replica")
            self._inside = mesh.group(*(axis.name for axis in inside))
            self.whole_layout = whole_layout(problem)
            self._dtype = step.local.flat().dtype
            groups = [group for group in (mesh.group_or_none("tensor"), *step.local.data_groups) if group is not None]
            pieces = [Piece.of(parameter, held, groups) for parameter, held in step.local.held()]
            self.weights = Weights(pieces, torch.empty(0, device=worker.device), step.local.reload)
            self._part = observed_part([each.with_cuts() for each in pieces], worker)
        self._stream = None
        # These ranks share one random stream, which keeps their copies equal.
        if len(same := mesh.ranks("context", "tensor")) > 1:
            self._stream = RandomStream.of_rank(worker.seed, same[0])
            worker.state.track(tensor_stream=self._stream)
        worker.sampler.claim_together(mesh.ranks(*(axis.name for axis in inside)), self._batches)

    @override
    @inner_work
    def backward(self, batch: Samples) -> None:
        with self._drawing():
            self._step.backward(batch)

    @override
    @inner_work
    def step(self) -> None:
        self._local.step(self._learning_rate(), self._step.sum_partial)

    @override
    @inner_work
    def gradient(self) -> tuple[torch.Tensor, Collection[str]]:
        gradients, marked = self._local.reduce(self._step.sum_partial)
        pairs = zip(self.weights.layout, gradients, strict=True)
        whole = self.gather(self.weights.join([each if slot.name in marked else each + 0.0 for slot, each in pairs]))
        if not (self.is_leader and self._worker.sees_values):
            return whole, []
        return whole, still_marked([slot.name for slot in self.whole_layout], whole, self.whole_layout)

    @override
    @inner_work
    def zero_grad(self) -> None:
        self._local.zero_grad()

    @override
    def observe(self, batch: Samples, weights: Vector | None = None) -> None:
        def vector() -> torch.Tensor:
            given = self.weights.read if weights is None else weights
            return (given if isinstance(given, torch.Tensor) else given()).to(self._dtype)

        self._worker.observe(vector, len(batch), part=self._part)

    @override
    @inner_work
    def gather(self, vector: torch.Tensor) -> torch.Tensor:
        """Gather the parameters one by one within each stage. A stage's first worker passes them on to the leader."""
        stages = self.mesh.ranks("pipeline")
        passes_on = stages[0] == self.index * self.size
        length = self.whole_layout[-1].stop if passes_on else 0
        whole = torch.full((length,), -0.0, dtype=getattr(torch, self._problem.dtype), device=self._worker.device)
        for piece, rows in zip(self.weights.pieces, self.weights.split(vector), strict=True):
            parameter = piece.parameter
            full = piece.parameter.gather(piece.gather(rows))
            if passes_on and parameter.tied_ranks[:1] in ((), (self._worker.rank,)):
                whole[parameter.offset : parameter.offset + full.numel()] = full.flatten()
        if passes_on and len(stages) > 1:  # adding -0.0 changes no value
            dist.reduce(whole, stages[0], group=self.mesh.group("pipeline"))
        return whole if self.is_leader else whole.new_empty(0)

    @override
    @inner_work
    def scatter(self, whole: torch.Tensor) -> torch.Tensor:
        """Broadcast the parameters one by one, so that only the leader needs memory for the whole model."""
        pieces = {piece.parameter.name: piece for piece in self.weights.pieces}
        shards = {}
        for slot in self.whole_layout:
            full = slot.view(whole) if self.is_leader else whole.new_empty(slot.shape)
            dist.broadcast(full, self.index * self.size, group=self._inside)
            if piece := pieces.get(slot.name):
                shards[slot.name] = piece.parameter.take(full).to(piece.held.dtype, copy=True)
        return self.weights.join([shards[name] for name in pieces])

    @override
    def samples(self, batch: Samples) -> int:
        return len(batch) * self._batches

    def _drawing(self) -> AbstractContextManager[None]:
        return nullcontext() if self._stream is None else self._problem.traits.drawing_from(self._stream)
