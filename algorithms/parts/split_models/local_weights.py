"""The optimizer step of a rank that holds a stage or shards of a model, independent of how the rank stores them."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.split_models.local_parameters import LocalParameter
from algorithms.parts.split_models.split_optimizer import SplitOptimizer
from harness.core.checkpoints.named import NamedState
from harness.problems.batch import Samples
from harness.state.stateful import Stateful

# The gradients of the optimizer's tensors, and the names of the parameters that this rank's batch has not used.
Gradients = tuple[Sequence[torch.Tensor], Collection[str]]


class LocalWeights(Stateful, ABC):
    """A rank's weights and their optimizer.

    Attributes:
        data_groups: the groups of ranks that train on different batches, and average their gradients.
    """

    data_groups: Sequence[dist.ProcessGroup]
    _optimizer: SplitOptimizer

    def step(self, learning_rate: float, sum_partial: Callable[[], None] = lambda: None) -> None:
        """Update the weights after a batch's backward passes, and clear the gradients.

        Args:
            sum_partial: all-reduces the gradients that are partial sums on each tensor-parallel rank.
        """
        self._optimizer.update(learning_rate, *self.reduce(sum_partial))
        self.zero_grad()
        self._publish()

    @abstractmethod
    def reduce(self, sum_partial: Callable[[], None]) -> Gradients:
        """Average the gradients over all data parallel ranks, and return this rank's shards of the result."""

    @abstractmethod
    def zero_grad(self) -> None:
        """Clear the gradients."""

    @abstractmethod
    def flat(self) -> torch.Tensor:
        """Return the weights with which this rank computes, concatenated, shape (elements,)."""

    def held(self) -> list[tuple[LocalParameter, torch.Tensor]]:
        """Return the tensors that the optimizer updates, each with its location in the unsplit model."""
        return self._optimizer.held()

    def named(self) -> NamedState:
        """Return the weights and the optimizer for `worker.state.track_model`."""
        return self._optimizer.named()

    def reload(self, names: Collection[str]) -> None:
        """Propagate writes to the named tensors of `held` to the model and the optimizer. All ranks must call this."""
        self._optimizer.reload(names)
        self._publish()

    def _publish(self) -> None:
        """Copy the optimizer's weights into the model, if the model computes with separate ones."""


class SplitStep(NamedTuple):
    """A rank's shard of a model, with the functions that train it.

    Args:
        model: the model, whose buffers keep their names; an empty module for stages of a pipeline.
        parameters: the trainable parameters with which the rank computes.
        local: the rank's weights and their optimizer.
        backward: runs the forward and backward passes of a batch.
        sum_partial: see `LocalWeights.step`.
    """

    model: nn.Module
    parameters: Sequence[LocalParameter]
    local: LocalWeights
    backward: Callable[[Samples], None]
    sum_partial: Callable[[], None] = lambda: None
