"""signSGD, which moves every weight by the learning rate.

    w <- (1 - eta * weight_decay) * w - eta * sign(g)

This is Algorithm 1 of Bernstein et al. (ICML 2018).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, override

import torch
from torch import nn

from algorithms.parts.optimizers.built_in import Optimizer


@dataclass(frozen=True)
class SignSGD(Optimizer):
    """Steps along the sign of the gradient. Weight decay is decoupled, as in AdamW."""

    @property
    @override
    def is_elementwise(self) -> bool:
        return True

    @property
    @override
    def is_stateless(self) -> bool:
        return True

    @override
    def over(self, parameters: Sequence[nn.Parameter], learning_rate: float) -> torch.optim.Optimizer:
        return _SignSGD(parameters, {"lr": learning_rate, "weight_decay": self.weight_decay})


class _SignSGD(torch.optim.Optimizer):
    @override
    @torch.no_grad()
    def step(self, closure: Callable[[], float] | None = None) -> Any:
        for group in self.param_groups:
            for parameter in group["params"]:
                if parameter.grad is None:
                    continue
                if group["weight_decay"]:
                    parameter.mul_(1 - group["lr"] * group["weight_decay"])
                parameter.sub_(parameter.grad.sign(), alpha=group["lr"])
