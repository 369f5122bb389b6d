"""Fully sharded data parallel SGD by torch's FSDP2 (Zhao et al., VLDB 2023; ZeRO-3 of Rajbhandari et al., SC 2020).

FSDP gives the result of `all_reduce`, but each worker keeps only a shard of the parameters, gradients and optimizer
state. A block is gathered before its forward pass and again before its backward pass. Its gradients are summed and
scattered to the workers that keep them (reduce-scatter). For a model of n bytes that S workers shard, each of them
sends in a step:

    n / S                                     in the all-gather of the forward pass
    n / S, if layers are resharded            in the all-gather of the backward pass, last layer included
    n                                         in the reduce-scatter
    n / S, with R > 1 groups that replicate   in the all-reduce among workers with the same shard (HSDP, section 3.2)

On the links of a ring these are n (S - 1) / S, the same, n (S - 1) / S and 2 n (R - 1) / (R S) bytes. With R = 1 the
sum is 1.5 times the 2 n (P - 1) / P of an all-reduce, or as much if layers are not resharded. gloo carries out a
reduce-scatter as an all-reduce, which raises these factors to 2 and 1.5.

Torch pads shards: a worker keeps and sends r / S rows, rounded up, of a tensor with r rows, and the last workers may
keep fewer rows or none. A single worker sends nothing. `parts/fsdp/blocks.py` chooses the blocks of a model.
`fsdp_plain` is the same without torch's FSDP.
"""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, ClassVar, Literal

import torch
from torch import nn
from torch.distributed.fsdp import MixedPrecisionPolicy
from typing_extensions import override

from algorithms.base import Axis, Preflight
from algorithms.parts.float8.layers import Float8Layers
from algorithms.parts.float8.settings import Float8Settings
from algorithms.parts.fsdp.blocks import in_blocks, notes_of_blocks
from algorithms.parts.fsdp.checkpointing import check_checkpointing, checkpoint_
from algorithms.parts.fsdp.inputs import Input, InputCasts, notes_of_inputs, plan_inputs
from algorithms.parts.fsdp.sharded_parameters import ShardedParameters
from algorithms.parts.fsdp.wrapping import LossRoot, Sharding, cast_around_, cast_outputs_
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.pipeline.stages import units
from algorithms.parts.split_models.checks import (
    check_no_hooks,
    check_param_dtype,
    check_splittable,
    notes_of_gathering,
    paths_differ,
)
from algorithms.parts.split_models.local_parameters import local_parameters, observed_part
from algorithms.parts.split_models.local_weights import SplitStep
from algorithms.parts.split_models.split_optimizer import Groups
from algorithms.parts.split_models.trace import Trace, trace_of
from algorithms.parts.split_models.unfilled import Unfilled
from algorithms.parts.step.footprint import Footprint
from algorithms.parts.step.gradient import GradientAlgorithm, backward
from algorithms.parts.step.weighing import weighing_of
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.environment import torch_private
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.language import NextToken
from harness.rules import Natural, optional

Dtype = Literal["float32", "float64", "bfloat16", "float16"]


@dataclass(frozen=True)
class FSDP(GradientAlgorithm, Float8Settings):
    """Data parallel training in which each worker keeps only a shard of the model.

    Args:
        linear_scaling: whether to multiply the learning rate by the number of workers.
        reshard_after_forward: whether layers are freed after their forward pass, and gathered again for the backward.
        shard_size: for HSDP, the size of the groups of neighbouring ranks within which the model is sharded; the model
            is replicated across groups. 0 shards it over all workers.
        prefetch: the number of layers that are gathered ahead of the running layer. 0 keeps torch's default: one layer
            in the backward pass, and in the forward pass only the overlap that results from the host running ahead of
            its device.
        checkpointing: whether to use activation checkpointing, or the name of a selective policy
            (`parts/fsdp/selective.py`).
        param_dtype: the dtype of all-gathered parameters and of computation; None for the problem's.
        reduce_dtype: the dtype in which gradients are reduced; None for `param_dtype`.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
        shard_frozen: whether frozen parameters are sharded too, and so gathered in every pass.
        checkpoint_early_stop: whether a recomputation stops once the backward pass has all that it needs.
    """

    synchronous: ClassVar[bool] = True
    splits_model: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    reshards: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True

    linear_scaling: bool
    reshard_after_forward: bool
    shard_size: Natural
    prefetch: Natural
    checkpointing: bool | str
    param_dtype: Dtype | None
    reduce_dtype: Dtype | None
    optimizer: Optimizer
    schedule: Schedule
    _: KW_ONLY
    shard_frozen: bool = optional(False)
    checkpoint_early_stop: bool = optional(True)

    def __post_init__(self) -> None:
        super().__post_init__()
        check_checkpointing(self.checkpointing)

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        return self.param_dtype is None and self.reduce_dtype is None and not self.float8

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        check_splittable(problem)
        check_no_hooks(problem)
        check_param_dtype(problem, self.param_dtype)
        notes = [*notes_of_blocks(problem), *notes_of_gathering(self.optimizer, self.shards(num_workers))]
        notes += notes_of_inputs(problem, self.param_dtype, self.autocast)
        return self.with_float8(Preflight(self.axes(num_workers), notes=notes, compute_dtype=self.param_dtype), problem)

    def axes(self, num_workers: int) -> list[Axis]:
        """Return the mesh of the workers: an axis of replicas, and an axis along which each replica is sharded."""
        size = self.shards(num_workers)
        return [Axis(num_workers // size, alike=True, name="replicate"), Axis(size, alike=True, name="shard")]

    def shards(self, num_workers: int) -> int:
        """Return the number of workers that shard a model. With a single worker, `shard_size` is ignored.

        Raises:
            UserError: if `shard_size` does not divide the number of workers.
        """
        size = self.shard_size if self.shard_size and num_workers > 1 else num_workers
        rule = f"must divide hardware.num_workers={num_workers}, or be 0 for all of them"
        require(num_workers % size == 0, "algorithm.shard_size", rule, size)
        return size

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        step = self.step_in(WorkerMesh(self.axes(worker.num_workers), worker.rank), worker, problem, Footprint(worker))
        learning_rate = self.learning_rate * (worker.num_workers if self.linear_scaling else 1)
        part = observed_part(step.parameters, worker)
        worker.state.track_model(step.local.named, shards=step.local)
        for batch in worker.batches(problem, self.batch_size):
            step.backward(batch)  # FSDP's hooks all-gather each block, and reduce-scatter its gradients
            step.local.step(learning_rate * self.schedule.at(worker))
            worker.observe(step.local.flat, samples=len(batch), part=part)

    def step_in(
        self, mesh: WorkerMesh, worker: Worker, problem: Problem, footprint: Footprint | None = None
    ) -> SplitStep:
        """Build the model, and shard it along `axes` of a mesh that may have further axes."""
        with worker.clock.paused():
            model = (built := Unfilled(problem, worker)).model
            parameters = local_parameters(model)
            sharding = self._sharding(mesh, worker, paths_differ(problem))
            (float8 := Float8Layers(problem, self.float8_recipe, self.float8_skip)).convert_(model)
            called, blocks = in_blocks(model, problem)
            root = LossRoot(called, self.loss_of(problem, called))
            widens = not isinstance(problem, NextToken) or problem.float32_logits or problem.has_chunked_loss
            kept_inputs = plan_inputs(problem, self.param_dtype, self.autocast).kept
            self._shard_(root, called, blocks, sharding, trace_of(problem), widens, kept_inputs)
            built.fill_(root)
            weighing = weighing_of(problem, model, mesh)
        shards = ShardedParameters(self, worker, Groups(), parameters, root, sharding, footprint)

        def passes(batch: Samples) -> None:
            count = self.micro_batches_of(problem, batch)
            backward(root.loss, batch, count, first_forward=shards.first_forward, weighing=weighing)

        with worker.clock.paused():
            return SplitStep(model, parameters, shards, float8.gathering(root, passes))

    def sharded(self, model: nn.Sequential, worker: Worker) -> nn.Module:
        """Return an `nn.Sequential` with its layers sharded, for a custom training loop."""
        grouped = nn.Sequential(*units(model))
        mesh = WorkerMesh(self.axes(worker.num_workers), worker.rank)
        self._shard_(grouped, grouped, [*grouped], self._sharding(mesh, worker, False), Trace())
        return grouped

    def _sharding(self, mesh: WorkerMesh, worker: Worker, paths_differ: bool) -> Sharding:
        chosen = {"param_dtype": self.param_dtype, "reduce_dtype": self.reduce_dtype}
        policy = MixedPrecisionPolicy(**{name: getattr(torch, dtype) for name, dtype in chosen.items() if dtype})
        names = ("replicate", "shard") if mesh.size("replicate") > 1 else ("shard",)
        device_mesh = mesh.device_mesh(worker.device, *names)
        return Sharding(device_mesh, self.reshard_after_forward, paths_differ, self.shard_frozen, policy)

    def _shard_(
        self,
        root: nn.Module,
        model: nn.Module,
        blocks: list[nn.Module],
        sharding: Sharding,
        trace: Trace,
        widens: bool = True,
        kept_inputs: Sequence[Input] = (),
    ) -> None:
        if kept_inputs:
            sharding = replace(sharding, policy=replace(sharding.policy, cast_forward_inputs=False))
            cast_outputs_(model, next(model.parameters()).dtype)
        elif self.param_dtype:
            inside = getattr(torch, self.param_dtype)
            cast_around_(model, inside, next(model.parameters()).dtype if widens else inside)
        if self.checkpointing:
            checkpoint_(blocks, trace, self.checkpointing, self.checkpoint_early_stop)
        gathered = sharding.apply_(root, blocks)
        if kept_inputs and self.param_dtype:
            InputCasts(getattr(torch, self.param_dtype), kept_inputs).attach_(model, blocks)
        if self.prefetch:
            self._prefetch(gathered)

    def _prefetch(self, layers: Sequence[Any]) -> None:
        """Let each layer prefetch the next ones, in the forward and the backward pass, by asynchronous all-gathers."""
        for index, layer in enumerate(layers):
            layer.set_modules_to_forward_prefetch(layers[index + 1 : index + 1 + self.prefetch])
            layer.set_modules_to_backward_prefetch(layers[max(index - self.prefetch, 0) : index][::-1])
            torch_private.require("FSDP")
            layer._set_unshard_async_op(True)
