"""The replicas that `parallelize` returns, whose workers divide a batch, a model or both.

In an asynchronous algorithm, a replica's first worker claims the batches of all its workers. They must take equally
many steps, while a fast replica must still take more than a slow one.
"""

from collections.abc import Collection
from contextlib import nullcontext
from functools import cached_property
from math import prod
from typing import override

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.replica.replica import Replica, Vector
from algorithms.parts.replica.weights import ParameterPiece, ReplicaWeights
from algorithms.parts.split_models.local_parameters import observed_part
from algorithms.parts.split_models.local_weights import SplitStep
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.step.unused import still_marked
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.declarations.inner_work import inner_work
from harness.core.worker import Worker
from harness.core.worker.observing.shards import Part
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.outline import whole_layout
from harness.state.parameters import Slot
from harness.state.random_streams import RandomStream


class SplitReplica(Replica):
    """A replica whose workers divide its batch, its model or both. `step` is this worker's part, built on `mesh`."""

    def __init__(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, step: SplitStep
    ) -> None:
        super().__init__(algorithm, mesh, worker, problem)
        self._step = step
        self._local = step.local
        self._inner_axes = [axis.name for axis in mesh.axes if axis.name != "replica"]
        # The number of different batches that the replica's workers train on in one step.
        self._batches = prod(axis.size for axis in mesh.axes if axis.own_batches and axis.name != "replica")
        self._stream: RandomStream | None = None
        self._has_given_gradient = False  # true from `gradient` until `zero_grad`
        self._join_run()

    @cached_property
    def module(self) -> nn.Module:  # type: ignore[override]
        """This worker's part of the model."""
        if not self._algorithm.uses_standard_step:  # such an algorithm may write to the parameters of this module
            self._worker.watch.switch_off()  # the watch would report these writes as the forward pass's
        return self._step.model

    @override
    def _peek_at_module(self) -> nn.Module:
        return self._step.model

    def _join_run(self) -> None:
        """Track the replica's state for checkpoints, and prepare what its steps need."""
        worker = self._worker
        worker.state.track(shards=self._local)
        with worker.clock.paused():
            # Evaluate the cached properties now, so that building them is not timed as part of the first step.
            _ = self.group, self._inside, self.whole_layout, self._dtype, self._part
        # Ranks that compute on the same batch must draw the same random numbers, or their copies would differ.
        same_batch = self.mesh.ranks("context", "tensor")
        if len(same_batch) > 1:
            self._stream = RandomStream.of_rank(worker.seed, same_batch[0])
            worker.state.track(tensor_stream=self._stream)
        worker.sampler.claim_together(self.mesh.ranks(*self._inner_axes), self._batches)

    @cached_property
    @override
    def weights(self) -> ReplicaWeights:  # type: ignore[override]
        groups = [group for group in (self.mesh.group_or_none("tensor"), *self._local.data_groups) if group is not None]
        pieces = [ParameterPiece.of(parameter, tensor, groups) for parameter, tensor in self._local.held()]
        return ReplicaWeights(pieces, torch.empty(0, device=self._worker.device), self._local.reload)

    @cached_property
    @override
    def group(self) -> dist.ProcessGroup:  # type: ignore[override]
        return self.mesh.group("replica")

    @cached_property
    @override
    def whole_layout(self) -> list[Slot]:  # type: ignore[override]
        return whole_layout(self._problem)

    @cached_property
    def _inside(self) -> dist.ProcessGroup:  # the workers of this replica
        return self.mesh.group(*self._inner_axes)

    @cached_property
    def _dtype(self) -> torch.dtype:
        return self._local.flat().dtype

    @cached_property
    def _part(self) -> Part | None:  # where this worker's weights lie in the model, for `worker.observe`
        return observed_part([piece.with_cuts() for piece in self.weights.pieces], self._worker)

    @override
    @inner_work
    def backward(self, batch: Samples) -> None:
        with self._problem.traits.drawing_from(self._stream) if self._stream else nullcontext():
            self._step.backward(batch)

    @override
    @inner_work
    def step(self) -> None:
        if self._has_given_gradient:
            fix = "call replica.zero_grad(), and update the model with replica.weights.write(...)"
            raise UserError(f"replica.step() cannot follow replica.gradient(), which copies a split gradient: {fix}")
        self._local.step(self._learning_rate(), self._step.sum_partial)

    @override
    @inner_work
    def gradient(self) -> tuple[torch.Tensor, Collection[str]]:
        self._has_given_gradient = True
        gradients, marked = self._local.reduce(self._step.sum_partial)  # `marked` names the unused parameters
        pairs = zip(self.weights.layout, gradients, strict=True)
        # -0.0 marks the gradient of an unused parameter (`step/unused.py`). Adding 0.0 turns a computed -0.0 into 0.0.
        vector = self.weights.join([gradient if slot.name in marked else gradient + 0.0 for slot, gradient in pairs])
        whole = self.gather(vector)
        del vector  # it need not stay in memory beside the whole gradient
        if not (self.is_leader and self._worker.sees_values):
            return whole, []
        return whole, still_marked([slot.name for slot in self.whole_layout], whole, self.whole_layout)

    @override
    @inner_work
    def zero_grad(self) -> None:
        self._has_given_gradient = False
        self._local.zero_grad()

    @override
    def _report(self, weights: Vector | None, samples: int, updates: int) -> None:
        def read_vector() -> torch.Tensor:
            source = self.weights.read if weights is None else weights
            return (source if isinstance(source, torch.Tensor) else source()).to(self._dtype)

        self._worker.observe(read_vector, samples, updates, part=self._part)

    @override
    @inner_work
    def gather(self, vector: torch.Tensor) -> torch.Tensor:
        """Gather each stage's parameters at its first worker, and sum the vectors of all stages at the leader."""
        stage_peers = self.mesh.ranks("pipeline")  # the ranks at this worker's position in each stage
        leader = self.index * self.size
        is_first_of_stage = stage_peers[0] == leader
        length = self.whole_layout[-1].stop if is_first_of_stage else 0
        # Other stages' parameters stay -0.0. Adding that changes no value, not even the -0.0 of an unused gradient.
        whole = torch.full((length,), -0.0, dtype=getattr(torch, self._problem.dtype), device=self._worker.device)
        for piece, rows in zip(self.weights.pieces, self.weights.split(vector), strict=True):
            parameter = piece.parameter
            full = parameter.gather(piece.gather(rows))  # all workers of the stage take part in these collectives
            is_first_holder = not parameter.tied_ranks or parameter.tied_ranks[0] == self._worker.rank
            if is_first_of_stage and is_first_holder:  # a parameter that is tied across stages enters the sum once
                whole[parameter.offset : parameter.offset + full.numel()] = full.flatten()
        if is_first_of_stage and len(stage_peers) > 1:
            dist.reduce(whole, leader, group=self.mesh.group("pipeline"))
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


class SoleReplica(SplitReplica):
    """The only replica of a run. Its checkpoints hold the model by name, so that any layout can resume them."""

    @override
    def _join_run(self) -> None:
        worker = self._worker
        self._local_part = observed_part(self._step.parameters, worker)
        worker.state.track_model(self._local.named, shards=self._local)
        # The context and tensor parallel ranks of one batch draw the same random numbers from here on, to stay equal.
        group_size = self.mesh.size("context") * self.mesh.size("tensor")
        if group_size > 1 and self._problem.traits.is_random:
            RandomStream.of_rank(worker.seed, worker.rank // group_size).resume()

    @override
    def _report(self, weights: Vector | None, samples: int, updates: int) -> None:
        if weights is None:
            self._worker.observe(self._local.flat, samples, updates, part=self._local_part)
        else:
            super()._report(weights, samples, updates)
