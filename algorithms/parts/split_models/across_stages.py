"""Runs an optimizer that needs all parameters on the stages of a pipeline (see `optimizers/coupling.py`).

In each step one all-reduce gives every stage the weights and gradients of the others. Each stage then updates the whole
model, and keeps only its own weights.
"""

from collections.abc import Mapping, Sequence
from typing import override

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.optimizers.bound import BoundOptimizer
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.step.unused import MARK
from harness.core.worker import Worker
from harness.problems.outline import whole_layout


class AcrossStages(BoundOptimizer):
    """Updates a stage's parameters by an optimizer of the whole model.

    Args:
        own: the unsharded parameters of the stage, by name. Their `grad` is read at each step.
        sent: the names of the parameters that this stage sends. Only one stage sends a tied parameter.
        dtype: the dtype of the parameters of all stages.
    """

    def __init__(
        self,
        optimizer: Optimizer,
        learning_rate: float,
        worker: Worker,
        stages: dist.ProcessGroup,
        own: Mapping[str, nn.Parameter],
        sent: Sequence[str],
        dtype: torch.dtype,
    ) -> None:
        self._stages = stages
        self._own = own
        self._sent = set(sent)
        self._sees_values = worker.sees_values
        with worker.clock.paused():
            self._layout = whole_layout(worker.program.problem)
        length = self._layout[-1].stop
        # One message holds all weights, all gradients, and a flag for each parameter that has a gradient.
        self._message = torch.zeros(2 * length + len(self._layout), dtype=dtype, device=worker.device)
        weights, self._gradient, self._used = self._message.split([length, length, len(self._layout)])
        self._whole = {slot.name: nn.Parameter(slot.view(weights)) for slot in self._layout}
        self._exchange()  # an optimizer may copy the initial weights when it is made
        bound = optimizer.bind(self._whole, learning_rate)
        super().__init__(bound.optimizers, learning_rate, self._whole)

    @override
    def step(self, learning_rate: float) -> None:
        self._exchange()
        used = self._used.bool().tolist() if self._sees_values else [True] * len(self._layout)
        for slot, is_used in zip(self._layout, used, strict=True):
            self._whole[slot.name].grad = slot.view(self._gradient) if is_used else None
        super().step(learning_rate)
        self._copy_back_weights()

    @override
    def zero_grad(self) -> None:
        for parameter in self._own.values():
            parameter.grad = None

    @override
    def _call_after_mode(self) -> None:
        self._copy_back_weights()
        super()._call_after_mode()

    @override
    def _list_weights_to_restore(self) -> list[torch.Tensor]:
        for name, parameter in self._own.items():  # a resumed run has loaded only this stage's parameters
            self._whole[name].detach().copy_(parameter.detach())
        return super()._list_weights_to_restore()

    def _exchange(self) -> None:
        """Give every stage all weights and gradients: each fills in its own, and an all-reduce sums the messages."""
        self._message.fill_(MARK)  # this is -0.0, and adding it changes no value
        for index, slot in enumerate(self._layout):
            if slot.name in self._sent:
                parameter = self._own[slot.name]
                self._whole[slot.name].detach().copy_(parameter.detach())
                if parameter.grad is not None:
                    slot.view(self._gradient).copy_(parameter.grad)
                    self._used[index] = 1
        dist.all_reduce(self._message, group=self._stages)

    def _copy_back_weights(self) -> None:
        for name, parameter in self._own.items():
            parameter.detach().copy_(self._whole[name].detach())
