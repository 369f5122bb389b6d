"""Earlier helpers for split models. They take only chains whose parameters are all trainable, used and untied."""

from collections.abc import Mapping, Sequence
from functools import cached_property

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import DeviceMesh
from torch.distributed.fsdp import fully_shard
from torch.distributed.tensor import DTensor

from algorithms.flat import flatten_
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.coupling import is_seen_to_couple
from algorithms.parts.pipeline.micro_batches import compute_sizes
from algorithms.parts.pipeline.schedules import Loss
from algorithms.parts.pipeline.stages import find_units
from harness.errors import UserError
from harness.problems.batch import Samples
from harness.problems.layered import Layered
from harness.problems.structure.tensor_styles import COLUMN, SEQUENCE


class Copies:
    """A worker's copy of weights that others of a group have as well.

    Args:
        optimizer: makes the steps, the same on all workers.
        learning_rate: the learning rate of the first step.
        group: the workers that have copies; None for a worker alone.
    """

    def __init__(
        self, model: nn.Module, optimizer: Optimizer, learning_rate: float, group: dist.ProcessGroup | None
    ) -> None:
        self._weights, self._gradient = flatten_(model, guard=False)
        self._descent = FlatOptimizer(optimizer, self._weights, self._gradient, learning_rate)
        self._group = group

    @cached_property
    def indices(self) -> torch.Tensor:
        """The indices of its elements in the flat model, int64: all of them."""
        return torch.arange(len(self._weights))

    def step(self, learning_rate: float) -> None:
        """Take a step along the average of all gradients, which travel in one buffer."""
        if self._group is not None:
            dist.all_reduce(self._gradient, group=self._group)
            self._gradient /= dist.get_world_size(self._group)
        self._descent.step(learning_rate)

    def forget(self) -> None:
        """Reset the gradients."""
        self._gradient.zero_()

    def flat(self) -> torch.Tensor:
        """Return the weights."""
        return self._weights


def sharded(layers: nn.Sequential, mesh: DeviceMesh, reshard: bool) -> nn.Sequential:
    """Return the layers sharded by torch's FSDP2, which gathers one at a time. `Shards` takes the steps.

    Args:
        mesh: the workers that share the layers.
        reshard: whether a layer is freed after its forward pass. A pipeline keeps layers until the batch is over; a
            `Chain` gathers them twice for each micro-batch.
    """
    parts = find_units(layers)
    for part in parts:
        split = fully_shard(part, mesh=mesh, reshard_after_forward=reshard)
        split.set_force_sum_reduction_for_comms(True)  # gloo has no averages
    whole = nn.Sequential(*parts)
    fully_shard(whole, mesh=mesh)
    return whole


class Shards:
    """A worker's shards of a model of torch's FSDP2, whose parameters are DTensors that are split by rows.

    The optimizer works on the local tensors, which is right because it works element by element.

    Args:
        optimizer: makes the steps.
        learning_rate: the learning rate of the first step.

    Attributes:
        own: the shards, as parameters.
        optimizer: torch's optimizer of the shards.
    """

    def __init__(self, model: nn.Module, optimizer: Optimizer, learning_rate: float) -> None:
        self._sharded: list[DTensor] = list(model.parameters())  # type: ignore[arg-type]
        self.own = [nn.Parameter(parameter.to_local().detach()) for parameter in self._sharded]
        self.optimizer = optimizer.over(self.own, learning_rate)

    def step(self, learning_rate: float) -> None:
        """Take a step along the gradients of the backward pass, which the shards keep until they are set to zero."""
        for own, sharded in zip(self.own, self._sharded, strict=True):
            own.grad, sharded.grad = sharded.grad.to_local(), None  # type: ignore[union-attr]
        self.optimizer.param_groups[0]["lr"] = learning_rate
        self.optimizer.step()

    def forget(self) -> None:
        """Reset the gradients."""
        self.optimizer.zero_grad()

    @cached_property
    def indices(self) -> torch.Tensor:
        """The indices of the shards' elements among the flat parameters of the whole model, int64."""
        return _indices(self._sharded)

    def flat(self) -> torch.Tensor:
        """Return the shards, one after the other, shape (elements,)."""
        return torch.cat([own.detach().flatten() for own in self.own])


def _indices(parameters: Sequence[DTensor]) -> torch.Tensor:
    """Return the indices of this worker's rows of each parameter. The last workers may have fewer rows, or none."""
    found = []
    start = 0
    for each in parameters:
        mesh = each.device_mesh
        rows = len(each)
        begin = min(mesh.get_local_rank(mesh.ndim - 1) * -(-rows // mesh.size(-1)), rows)
        first = start + begin * each.shape[1:].numel()
        found.append(torch.arange(first, first + each.to_local().numel()))
        start += each.numel()
    return torch.cat(found)


class Chain:
    """The passes of a worker that holds all stages: each micro-batch goes forward and then backward.

    Torch's pipelines keep the layers that FSDP2 gathers, and their whole gradients, until the last micro-batch is
    over. Here both are freed as soon as they have been used.

    Args:
        objective: returns the loss, given the outputs of the last stage and the targets.
    """

    def __init__(self, problem: Layered, stages: Sequence[nn.Module], objective: Loss, micro_batches: int) -> None:
        self._problem = problem
        self._stages = stages
        self._objective = objective
        self._micro_batches = micro_batches

    def run(self, batch: Samples) -> None:
        """Add the gradient of the mean loss over a batch to that of the stages."""
        device = next(self._stages[0].parameters()).device
        rows = [
            each.to(device).split(compute_sizes(len(batch), self._micro_batches))
            for each in self._problem.rows_of(batch)
        ]
        for outputs, targets in zip(*rows, strict=True):
            if len(targets):
                for stage in self._stages:
                    outputs = stage(outputs)
                (self._objective(outputs, targets) * (len(targets) / len(batch))).backward()


def of_stages(parts: Sequence[torch.Tensor], model: nn.Module, stages: Sequence[nn.Module]) -> torch.Tensor:
    """Return the indices of all parameters of some stages of a model.

    Args:
        parts: the indices of each parameter of the model, int64.
    """
    of_each = {id(parameter): part for parameter, part in zip(model.parameters(), parts, strict=True)}
    return torch.cat([of_each[id(parameter)].flatten() for stage in stages for parameter in stage.parameters()])


def let_go(model: nn.Sequential, stages: list[nn.Sequential], held: Sequence[int]) -> None:
    """Free the layers of all stages that are not held. The layers that remain keep their names."""
    place = 0
    for number, stage in enumerate(stages):
        for layer in range(place, place + len(stage)):
            if number not in held:
                model[layer] = nn.Identity()
        place += len(stage)
        if number not in held:
            stages[number] = nn.Sequential()


def indices(model: nn.Module) -> list[torch.Tensor]:
    """Return the indices of each parameter's elements in the flat model, int64, in the parameter's shape."""
    sizes = [parameter.numel() for parameter in model.parameters()]
    parts = torch.arange(sum(sizes)).split(sizes)
    return [part.view(parameter.shape) for part, parameter in zip(parts, model.parameters(), strict=True)]


def ends_open(model: nn.Module, plan: Mapping[str, str]) -> bool:
    """Return whether the last layer's outputs are split by feature."""
    split = [how for name, _ in model.named_modules() if (how := plan.get(name, SEQUENCE)) != SEQUENCE]
    return split[-1:] == [COLUMN]


def check_separable(optimizer: Optimizer, num_stages: int) -> None:
    """Refuse an optimizer that is seen to combine parameters, for an algorithm that gives it only those of a stage."""
    if num_stages > 1 and not optimizer.is_elementwise and is_seen_to_couple(optimizer):
        raise UserError(
            "algorithm/optimizer combines the gradients of several parameters, and a pipeline stage has only its own: "
            "clip with algorithm.max_grad_norm, or use algorithm=fsdp"
        )
