"""The optimizer step of a rank that holds a stage or shards of a model. All ranks together take the unsplit step.

1. Stages that hold one tied parameter sum its gradient.
2. Gradients are clipped by the norm over all ranks, in which a replicated element counts once.
3. An elementwise optimizer updates the shards. Any other gets the unsharded parameters and their gathered gradients.
   One that may combine parameters also gets those of the other stages (`across_stages.py`).

The gradient of an unused parameter is "marked": it is -0.0 (`step/unused.py`), which all three steps preserve.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from math import prod
from typing import Any, Protocol

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.coupling import takes_whole_model
from algorithms.parts.optimizers.named_state import Held, ModelAndOptimizer
from algorithms.parts.split_models.across_stages import AcrossStages
from algorithms.parts.split_models.local_parameters import LocalParameter
from algorithms.parts.step.gradient import clip_, squared_norm
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.state.parameters import Slot
from harness.state.stateful import load_

_SMALL = 2**16  # smaller tensors are concatenated, which is cheaper than taking a norm of each


class StepSettings(Protocol):
    """The settings of an algorithm that decide its optimizer step."""

    @property
    def learning_rate(self) -> float:
        """The learning rate with which the optimizer is made."""

    @property
    def max_grad_norm(self) -> float | None:
        """The norm to which gradients are clipped."""

    @property
    def optimizer(self) -> Optimizer:
        """The settings of the optimizer."""


class SplitOptimizer:
    """The optimizer of a rank's stages or shards, with tied parameters and clipping by the global norm.

    Args:
        weights: the local tensor of each parameter.
        flat: the flat weights, flat gradient and layout, if the local tensors are views of them. This enables the fast
            path, on which a `FlatOptimizer` updates the flat weights in place of torch's optimizer.
        shards: the data parallel ranks that shard the parameters; by default those along the axis "shard".

    Attributes:
        updated: the parameters that torch's optimizer holds; empty on the fast path.
    """

    def __init__(
        self,
        settings: StepSettings,
        worker: Worker,
        mesh: WorkerMesh,
        parameters: Sequence[LocalParameter],
        weights: Sequence[torch.Tensor],
        flat: tuple[torch.Tensor, torch.Tensor, Sequence[Slot]] | None = None,
        shards: dist.ProcessGroup | None = None,
    ) -> None:
        optimizer = self._settings = settings.optimizer
        self._max_norm = settings.max_grad_norm
        self._worker = worker
        with worker.clock.paused():
            pipeline = mesh.group_or_none("pipeline")
            in_stage = [mesh.group_or_none("tensor"), shards or mesh.group_or_none("shard")]
        self._groups = [group for group in (*in_stage, pipeline) if group is not None]  # they sum the squared norm
        stage_size = prod(group.size() for group in in_stage if group is not None)
        self._parameters = parameters
        self._weights = weights
        tied = [(parameter.offset, index) for index, parameter in enumerate(parameters) if parameter.tied_ranks]
        self._tied = sorted(tied)  # by the offset in the unsplit model, so that all ranks sum them in one order
        self._replicas = [_count_copies(parameter, stage_size) for parameter in parameters]
        # whether the optimizer updates unsharded copies of the parameters, from which the rank then takes its shards
        self._gathers = not optimizer.is_elementwise and any(parameter.shards for parameter in parameters)
        self._flat_gradient = flat[1] if flat else None
        self._flat_optimizer = None
        self.updated: dict[str, nn.Parameter] = {}

        # Choose the optimizer. `stages` is None unless the optimizer also needs the parameters of the other stages.
        stages = pipeline if pipeline is not None and takes_whole_model(optimizer, worker) else None
        if flat and not self._gathers and stages is None:
            flat_weights, flat_gradient, layout = flat
            self._flat_optimizer = FlatOptimizer(optimizer, flat_weights, flat_gradient, settings.learning_rate, layout)
        else:
            pairs = zip(parameters, self._gather_shards(weights), strict=True)
            self.updated = {parameter.name: nn.Parameter(weight) for parameter, weight in pairs}
        if stages is None:
            shapes = {parameter.name: parameter.shape for parameter in parameters}
            self._bound = optimizer.bind(self.updated, settings.learning_rate, shapes)
        else:  # of the stages that hold a tied parameter, only the first sends it
            sent = [parameter.name for parameter in parameters if parameter.tied_ranks[:1] in ((), (dist.get_rank(),))]
            dtype = getattr(torch, worker.program.problem.dtype)
            dtype = torch.promote_types(dtype, torch.float32) if getattr(settings, "master_weights", False) else dtype
            self._bound = AcrossStages(optimizer, settings.learning_rate, worker, stages, self.updated, sent, dtype)
        if self._bound.has_modes:  # a schedule-free optimizer changes the parameters in its `train()` and `eval()`
            self._bound.after_mode = self._take_shards

    @property
    def state(self) -> Mapping[Any, Any]:
        """The optimizer state, by parameter."""
        return (self._flat_optimizer or self._bound).state

    def state_dict(self) -> dict[str, Any]:
        """Return this rank's weights by name, and the optimizer state."""
        optimizer = (self._flat_optimizer or self._bound).state_dict()
        return {"weights": self._collect_weights(), "optimizer": optimizer}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore the result of `state_dict`."""
        weights = self._collect_weights()
        if state["weights"].keys() != weights.keys():
            raise ValueError("this rank had other parameters when the state was saved")
        for name, weight in weights.items():
            load_(weight, state["weights"][name])
        (self._flat_optimizer or self._bound).load_state_dict(state["optimizer"])

    def named(self, copies: Sequence[tuple[LocalParameter, torch.Tensor]] = ()) -> ModelAndOptimizer:
        """Return the weights and the optimizer state by name. A resumed run also fills `copies` of the weights."""
        weights = [_describe_held(*pair) for pair in self.held()]
        updated = None  # the tensors that the optimizer updates, if they are not `weights`
        further = [_describe_held(*pair) for pair in copies]  # the other tensors that a resumed run fills
        if self._gathers:
            updated = [weight._replace(tensor=self.updated[weight.name], cut=None) for weight in weights]
        if isinstance(self._bound, AcrossStages):
            further += updated or ()
            updated = [Held(name, parameter.shape, parameter) for parameter, name in self._bound.names.items()]
        return ModelAndOptimizer(self._settings, self._flat_optimizer or self._bound, weights, updated, further)

    def step(self, learning_rate: float, gradients: Sequence[torch.Tensor], marked: Collection[str] = ()) -> None:
        """Update the weights.

        Args:
            gradients: the gradient of each local tensor, averaged over data parallel ranks.
            marked: the parameters that this rank has not used. They are skipped unless another rank has used them.
        """
        self.sum_tied_(gradients)
        self.update(learning_rate, gradients, marked)

    def sum_tied_(self, gradients: Sequence[torch.Tensor]) -> None:
        """Do the first part of `step`: sum the gradients of parameters that several stages hold."""
        for _, index in self._tied:
            _sum_among_(gradients[index], self._parameters[index].tied_ranks)

    def update(self, learning_rate: float, gradients: Sequence[torch.Tensor], marked: Collection[str]) -> None:
        """Do the second part of `step`: clip the gradients, and update the weights."""
        if self._max_norm is not None:
            self._clip_(gradients, self._max_norm)
        gradients = self._gather_shards(gradients)
        if marked and self._worker.sees_values:  # skip only the parameters that no other rank has used either
            pairs = zip(self._parameters, gradients, strict=True)
            candidates = [(parameter.name, gradient) for parameter, gradient in pairs if parameter.name in marked]
            marked = {name for name, gradient in candidates if _is_marked(gradient)}
        if self._flat_optimizer is not None:
            self._flat_optimizer.step(learning_rate, marked)
            return
        for (name, parameter), gradient in zip(self.updated.items(), gradients, strict=True):
            parameter.grad = None if name in marked else gradient
        self._bound.step(learning_rate)
        self._take_shards()

    def held(self) -> list[tuple[LocalParameter, torch.Tensor]]:
        """Return each parameter with its local tensor."""
        return list(zip(self._parameters, self._weights, strict=True))

    def reload(self, names: Collection[str]) -> None:
        """Gather the named parameters again after a write to their shards, if the optimizer holds unsharded copies."""
        if self._gathers:
            for parameter, weight in self.held():
                if parameter.name in names:
                    self.updated[parameter.name].detach().copy_(parameter.gather(weight))

    def zero_grad(self) -> None:
        """Free the gradients, or zero the flat gradient."""
        self._bound.zero_grad()
        if self._flat_gradient is not None:
            self._flat_gradient.zero_()

    def _take_shards(self) -> None:
        """Copy this rank's shards out of the unsharded parameters, if the optimizer updates those."""
        if self._gathers:
            for parameter, weight in self.held():
                weight.copy_(parameter.take(self.updated[parameter.name].detach()))

    def _collect_weights(self) -> dict[str, torch.Tensor]:
        gathered = {f"gathered {name}": parameter for name, parameter in self.updated.items() if self._gathers}
        return {parameter.name: weight for parameter, weight in self.held()} | gathered

    def _gather_shards(self, tensors: Sequence[torch.Tensor]) -> Sequence[torch.Tensor]:
        if not self._gathers:
            return tensors
        return [parameter.gather(tensor) for parameter, tensor in zip(self._parameters, tensors, strict=True)]

    def _clip_(self, gradients: Sequence[torch.Tensor], max_norm: float) -> None:
        merged = gradients if self._flat_gradient is None else [self._flat_gradient]
        total = torch.zeros((), dtype=torch.float64, device=self._worker.device)
        for gradient, weight in self._list_norm_terms(gradients):
            total.add_(squared_norm(gradient), alpha=weight)
        for group in self._groups:
            dist.all_reduce(total, group=group)
        clip_(merged, max_norm, total.sqrt())

    def _list_norm_terms(self, gradients: Sequence[torch.Tensor]) -> list[tuple[torch.Tensor, float]]:
        """Return (tensor, weight) pairs whose weighted squared norms count each element of the model once."""
        pairs = zip(gradients, self._replicas, strict=True)
        terms = [(gradient, 1 / num_copies) for gradient, num_copies in pairs if gradient.numel()]
        if self._flat_gradient is None or not terms:
            return terms
        # Take the norm of the whole flat vector, then correct for the replicated parameters that it overcounts.
        max_weight = max(weight for _, weight in terms)
        small = defaultdict(list)  # the small gradients by their weight of correction, which is negative
        merged = [(self._flat_gradient, max_weight)]
        for gradient, weight in terms:
            if weight < max_weight and gradient.numel() < _SMALL:
                small[weight - max_weight].append(gradient.flatten())
            elif weight < max_weight:
                merged.append((gradient, weight - max_weight))
        return merged + [(torch.cat(parts), weight) for weight, parts in small.items()]


def _describe_held(parameter: LocalParameter, local: torch.Tensor) -> Held:
    is_first = parameter.tied_ranks[:1] in ((), (dist.get_rank(),))  # it is not tied, or this is its first rank
    return Held(parameter.name, parameter.shape, local, parameter.pieces if parameter.shards else None, is_first)


def _count_copies(parameter: LocalParameter, stage_size: int) -> int:
    """Return how many ranks hold each element of a parameter, if `stage_size` ranks split each stage."""
    shards = prod(dist.get_world_size(shard.group) for shard in parameter.shards)
    return stage_size // shards * max(1, len(parameter.tied_ranks))


def _sum_among_(gradient: torch.Tensor, ranks: Sequence[int]) -> None:
    """Sum a tensor over a few ranks without a process group. All ranks add in one order, for bitwise equal sums."""
    if not gradient.numel():
        return
    terms = {rank: gradient if rank == dist.get_rank() else torch.empty_like(gradient) for rank in ranks}
    peers = [rank for rank in ranks if rank != dist.get_rank()]
    receives = [dist.P2POp(dist.irecv, terms[peer], peer) for peer in peers]
    for work in dist.batch_isend_irecv(receives + [dist.P2POp(dist.isend, gradient, peer) for peer in peers]):
        work.wait()
    first, *others = terms.values()
    for term in others:
        first += term
    gradient.copy_(first)


def _is_marked(gradient: torch.Tensor) -> bool:
    return bool(((gradient.real == 0) & gradient.real.signbit()).all())
