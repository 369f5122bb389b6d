"""The parameters of a pipeline stage or a tensor-parallel rank as one flat vector, with their optimizer."""

from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import override

import torch
import torch.distributed as dist
from torch import nn

from algorithms.flat import flatten_
from algorithms.parts.split_models.local_parameters import LocalParameter
from algorithms.parts.split_models.local_weights import Gradients, LocalWeights
from algorithms.parts.split_models.split_optimizer import SplitOptimizer, StepSettings
from algorithms.parts.step.unused import UnusedParameters
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.state.parameters import Slot


class FlatParameters(LocalWeights):
    """Makes a rank's trainable parameters views into one vector. A frozen stage has none.

    Args:
        replicas: the data parallel ranks that hold the same parameters; None if there are no others.

    Attributes:
        weights: the flat vector of parameters, shape (elements,).
        gradient: the flat gradient, to which backward passes add.
    """

    stateful = ("_optimizer",)

    def __init__(
        self,
        settings: StepSettings,
        worker: Worker,
        mesh: WorkerMesh,
        parameters: Sequence[LocalParameter],
        replicas: dist.ProcessGroup | None = None,
    ) -> None:
        self._parameters = parameters
        self.data_groups = [] if replicas is None else [replicas]
        tensors = nn.ParameterList(parameter.tensor for parameter in parameters)
        layout = slots_of(parameters)
        vector = None if parameters else torch.empty(0, device=worker.device)
        self.weights, self.gradient = flatten_(tensors, vector, guard=False)
        with worker.clock.paused():
            # Plain SGD changes nothing for a zero gradient, so it need not know which parameters are unused.
            self._unused = UnusedParameters(tensors) if worker.sees_values and not settings.optimizer.is_plain else None
            self._gradients = [tensor.grad for tensor in tensors]
            weights = [tensor.data for tensor in tensors]
        flat = self.weights, self.gradient, layout  # lets the optimizer step on the whole vector at once
        self._optimizer = SplitOptimizer(settings, worker, mesh, parameters, weights, flat)

    @override
    def reduce(self, sum_partial: Callable[[], None]) -> Gradients:
        unused_indices = self._unused.mark() if self._unused else []  # a `ParameterList` names its tensors by index
        marked = [self._parameters[int(index)].name for index in unused_indices]
        sum_partial()
        for group in self.data_groups if self._parameters else ():
            dist.all_reduce(self.gradient, group=group)
            self.gradient /= dist.get_world_size(group)
        self._optimizer.sum_tied_(self._gradients)
        return self._gradients, marked

    @override
    def zero_grad(self) -> None:
        self._optimizer.zero_grad()
        if self._unused:
            self._unused.reset()

    @override
    def flat(self) -> torch.Tensor:
        return self.weights


def slots_of(parameters: Sequence[LocalParameter]) -> list[Slot]:
    """Return the layout of the local tensors when they are concatenated."""
    ends = zip(parameters, accumulate(parameter.tensor.numel() for parameter in parameters), strict=True)
    return [Slot(parameter.name, parameter.shape, end - parameter.tensor.numel(), end) for parameter, end in ends]
