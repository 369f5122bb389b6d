"""The parameters of a pipeline stage or a tensor-parallel rank as one flat vector, with their optimizer."""

from collections.abc import Callable, Sequence
from itertools import accumulate

import torch
import torch.distributed as dist
from torch import nn

from algorithms.flat import flatten_
from algorithms.parts.split_models.local_parameters import LocalParameter
from algorithms.parts.split_models.split_optimizer import Groups, Settings, SplitOptimizer
from algorithms.parts.step.unused import UnusedParameters
from harness.core.worker import Worker
from harness.state.parameters import Slot
from harness.state.stateful import Stateful


class FlatParameters(Stateful):
    """Makes a rank's trainable parameters views into one vector. A frozen stage has none.

    Args:
        replicas: the data parallel ranks that hold the same parameters; None if there are no others.

    Attributes:
        weights: the vector, shape (elements,).
        gradient: its gradient, to which backward passes add.
    """

    stateful = ("_optimizer",)

    def __init__(
        self,
        settings: Settings,
        worker: Worker,
        groups: Groups,
        parameters: Sequence[LocalParameter],
        replicas: dist.ProcessGroup | None = None,
    ) -> None:
        self._parameters, self._replicas = parameters, replicas
        listed, layout = nn.ParameterList(each.tensor for each in parameters), slots_of(parameters)
        vector = None if parameters else torch.empty(0, device=worker.device)
        self.weights, self.gradient = flatten_(listed, vector, guard=False)
        with worker.clock.paused():
            # Plain SGD changes nothing with a gradient of zeros, so it need not know what is unused.
            self._unused = UnusedParameters(listed) if worker.sees_values and not settings.optimizer.is_plain else None
            self._gradients, weights = [each.grad for each in listed], [each.data for each in listed]
        flat = self.weights, self.gradient, layout
        self._optimizer = SplitOptimizer(settings, worker, groups, parameters, weights, flat)

    def step(self, learning_rate: float, sum_partial: Callable[[], None] = lambda: None) -> None:
        """Update the weights after a batch's backward passes, and set the gradient to zero.

        Args:
            sum_partial: sums the gradients of which each tensor-parallel rank has one term.
        """
        marked = [self._parameters[int(index)].name for index in self._unused.mark()] if self._unused else []
        sum_partial()
        if self._replicas is not None and self._parameters:
            dist.all_reduce(self.gradient, group=self._replicas)
            self.gradient /= dist.get_world_size(self._replicas)
        self._optimizer.step(learning_rate, self._gradients, marked)
        self._optimizer.zero_grad()
        if self._unused:
            self._unused.reset()

    def flat(self) -> torch.Tensor:
        """Return the weights."""
        return self.weights


def slots_of(parameters: Sequence[LocalParameter]) -> list[Slot]:
    """Return the layout of the local tensors, one after the other."""
    ends = zip(parameters, accumulate(each.tensor.numel() for each in parameters), strict=True)
    return [Slot(each.name, each.shape, end - each.tensor.numel(), end) for each, end in ends]
