"""The shards that a rank keeps of modules under torch's FSDP2, with their optimizer."""

from collections.abc import Callable, Sequence
from functools import partial
from math import prod
from typing import Any, override

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.fsdp import FSDPModule
from torch.distributed.tensor import DTensor

from algorithms.parts.fsdp.wrapping import Sharding
from algorithms.parts.split_models.local_parameters import LocalParameter, shards_of_dtensor
from algorithms.parts.split_models.local_weights import Gradients, LocalWeights
from algorithms.parts.split_models.split_optimizer import SplitOptimizer, StepSettings
from algorithms.parts.step.footprint import Footprint
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.core.worker.observing.model_watch import ModelWatch
from harness.state.parameters import unfrozen


class ShardedParameters(LocalWeights):
    """Updates the local tensors of parameters that `Sharding.apply_` has made DTensors, and replicated scalars.

    Args:
        root: a module that contains all sharded ones.
        footprint: measures the memory of the first step; None to leave it unmeasured.
    """

    stateful = ("_optimizer",)

    def __init__(
        self,
        settings: StepSettings,
        worker: Worker,
        mesh: WorkerMesh,
        parameters: Sequence[LocalParameter],
        root: nn.Module,
        sharding: Sharding,
        footprint: Footprint | None = None,
    ) -> None:
        self._root = root
        self._footprint = footprint
        self._parameters = parameters
        self._tensors = [parameter.tensor for parameter in parameters]
        self._device = worker.device
        self.data_groups = [group for group in sharding.mesh.get_all_groups() if group.size() > 1]
        self._scalars = [index for index, parameter in enumerate(parameters) if not parameter.shape]
        with worker.clock.paused():
            shards = self.data_groups[-1] if sharding.mesh.size(-1) > 1 else None  # the ranks that share out a weight
            for parameter in parameters:
                parameter.shards += shards_of_dtensor(parameter.tensor)
            self._frozen = [_get_local(tensor) for tensor in root.parameters() if not tensor.requires_grad]
        # `.data` has its own version counter, so that updating a replicated scalar does not look like a model's write
        self._weights = [_get_local(tensor).detach() if tensor.ndim else tensor.data for tensor in self._tensors]
        self._watch = worker.watch if worker.watch.is_on else None  # checks, for example, that ranks call equal blocks
        if self._watch is not None:
            _watch_blocks(self._watch, root, self.data_groups)
        watches = sharding.paths_differ and parameters and not settings.optimizer.is_plain
        self._used = _UsedParameters(parameters, root) if watches else None
        self._optimizer = SplitOptimizer(settings, worker, mesh, parameters, self._weights, shards=shards)

    @override
    def step(
        self, learning_rate: float, sum_partial: Callable[[], None] = lambda: None, footprint: Footprint | None = None
    ) -> None:
        self._optimizer.update(learning_rate, *self.reduce(sum_partial))
        footprint = footprint or self._footprint
        if footprint is not None:
            footprint.record([*self._optimizer.updated.values(), *self._frozen], self._optimizer.state)
        self.zero_grad()

    @override
    def reduce(self, sum_partial: Callable[[], None]) -> Gradients:
        sum_partial()
        unused = self._used.find_unused_by_all(self.data_groups, self._device) if self._used else ()
        gradients = []
        marked = []  # the names of unused parameters, whose gradients are marked by -0.0; see `unused.py`
        for parameter, tensor, weight in zip(self._parameters, self._tensors, self._weights, strict=True):
            if tensor.grad is None or parameter.name in unused:
                marked.append(parameter.name)
                gradients.append(torch.full_like(weight, -0.0))
            else:  # `+ 0.0` turns a computed -0.0 into 0.0, which cannot be mistaken for that mark
                is_summed_below = parameter.tied_ranks or not parameter.shape  # tied across stages, or a scalar
                gradients.append(_get_local(tensor.grad) + 0.0 if is_summed_below else _get_local(tensor.grad))
            tensor.grad = None
            # FSDP has divided by the number of the experts' replicas, and not by the number of all batches
            if parameter.expert_replicas is not None:
                gradients[-1] *= parameter.expert_replicas.size() / prod(group.size() for group in self.data_groups)
        if self._watch is not None:
            self._watch.note_path(" ".join(["step", *marked]))
        if self._scalars:
            self._average_([gradients[index] for index in self._scalars])
        self._optimizer.sum_tied_(gradients)
        return gradients, marked

    @override
    def zero_grad(self) -> None:
        self._optimizer.zero_grad()

    @override
    def flat(self) -> torch.Tensor:
        return torch.cat([weight.flatten() for weight in self._weights] or [torch.empty(0)])

    def _average_(self, scalars: list[torch.Tensor]) -> None:
        stacked = torch.stack(scalars)
        for group in self.data_groups:
            dist.all_reduce(stacked, group=group)
            stacked /= group.size()
        for scalar, mean in zip(scalars, stacked, strict=True):
            scalar.copy_(mean)


class _UsedParameters:
    """Records which gathered parameters get a gradient. FSDP hides this by reducing zeros for unused ones."""

    def __init__(self, parameters: Sequence[LocalParameter], root: nn.Module) -> None:
        self._names = [parameter.name for parameter in parameters]
        self._unhooked = list(parameters)  # those that FSDP has not gathered yet
        self._used = set[str]()
        for module in root.modules():
            if isinstance(module, FSDPModule):
                module.register_forward_pre_hook(self._hook_gathered)

    def find_unused_by_all(self, groups: Sequence[dist.ProcessGroup], device: torch.device) -> set[str]:
        uses = torch.tensor([name in self._used for name in self._names], dtype=torch.int32, device=device)
        self._used.clear()
        for group in groups:
            dist.all_reduce(uses, group=group)
        return {name for name, count in zip(self._names, uses.tolist(), strict=True) if not count}

    def _hook_gathered(self, *_: Any) -> None:
        """Register hooks on parameters that are gathered for the first time. FSDP reuses these objects afterwards."""
        gathered = [parameter for parameter in self._unhooked if not isinstance(parameter.tensor, DTensor)]
        for parameter in gathered:
            with unfrozen([parameter.tensor]):
                parameter.tensor.register_hook(partial(self._note_gradient, parameter.name))
            self._unhooked.remove(parameter)

    def _note_gradient(self, name: str, gradient: torch.Tensor | None) -> None:
        if gradient is not None:
            self._used.add(name)


def _watch_blocks(watch: ModelWatch, root: nn.Module, groups: Sequence[dist.ProcessGroup]) -> None:
    """Report the gathered parameters and the order of the blocks to `watch`, since collectives do not reveal them."""
    watch.expect_one_path(not any(group.rank() for group in groups), prod(group.size() for group in groups))
    uncalled = {name for name, module in root.named_modules() if isinstance(module, FSDPModule)}

    def note_call(name: str, *_: Any) -> None:
        watch.note_path(name)
        if name in uncalled:  # FSDP reuses these gathered parameter objects from now on
            uncalled.remove(name)
            watch.parameters.add_copies()

    for name in uncalled:
        root.get_submodule(name).register_forward_pre_hook(partial(note_call, name))


def _get_local(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.to_local() if isinstance(tensor, DTensor) else tensor
