"""Finds the parameters that got no gradient from a batch, as in an idle expert or a skipped layer.

In plain PyTorch their `grad` is None, and optimizers skip them: no weight decay, no momentum, no step counted. In a
flat gradient they are zeros like any others, so they have to be found in another way.

Data parallel workers skip a parameter only if none of them has used it. They learn this without a message: a worker
fills the gradients that it has not computed with -0.0. By IEEE 754 a sum is -0.0 only if all its terms are, and a
gradient that was accumulated into zeros is never -0.0. A worker that has used all parameters has nothing to write or to
read.

With compression, error feedback sends parts of a gradient in later steps, so the optimizer skips only parameters that
have never been used. Outer optimizers and those of federated servers get a change for every parameter, which may be
zero. Federated clients with a proximal term or control variates skip none.
"""

from collections.abc import Collection, Sequence

import torch
import torch.distributed as dist
from torch import nn

from harness.state.parameters import Slot, trainable
from harness.state.stateful import Stateful

MARK = -0.0


class UnusedParameters:
    """Detects which gradients of a flattened model are written, by their version counters."""

    def __init__(self, model: nn.Module) -> None:
        parameters = trainable(model).items()
        self._gradients = {name: parameter.grad for name, parameter in parameters if parameter.grad is not None}
        self.reset()

    def reset(self) -> None:
        """Count all parameters as unused. Call it before the backward passes of a batch."""
        self._versions = [(name, gradient, gradient._version) for name, gradient in self._gradients.items()]

    def names(self) -> list[str]:
        """Return the parameters whose gradients have not been written since `reset`."""
        return [name for name, gradient, version in self._versions if gradient._version == version]

    def mark(self) -> list[str]:
        """Mark the gradients of unused parameters before they are summed, and return their names. They stay unused."""
        names = self.names()
        for name in names:
            self._gradients[name].fill_(MARK)
        self._versions = [(name, self._gradients[name], self._gradients[name]._version) for name in names]
        return names


def still_marked(names: Collection[str], gradient: torch.Tensor, layout: Sequence[Slot]) -> list[str]:
    """Return the parameters in `names`, which this worker marked as unused, that no other worker has used either.

    Args:
        gradient: the sum or mean over all workers, or a shard of it.
    """
    if not names:
        return []
    if type(gradient) is not torch.Tensor:  # a fake tensor, whose views would only cost time
        return list(names)
    return [slot.name for slot in layout if slot.name in names and is_marked(slot.view(gradient))]


def is_marked(gradient: torch.Tensor) -> bool:
    """Return whether a gradient is still marked as unused after it was summed over the workers."""
    if type(gradient) is not torch.Tensor:  # a fake tensor has no values, and all workers use the same parameters
        return True
    real = gradient.real if gradient.is_complex() else gradient
    return bool(((real == 0) & real.signbit()).all())


class NeverUsed(Stateful):
    """The parameters that no worker has used in any step so far, for workers that compress their gradients.

    Compression loses the marks. It also delays parts of a gradient, so a parameter that was used once is updated in
    every later step.

    Args:
        candidates: the parameters that the dry run has not used, the same on all workers.
    """

    stateful = ("_names",)

    def __init__(self, candidates: Sequence[str], device: torch.device) -> None:
        self._names = list(candidates)
        self._device = device

    def after_step(self, unused: Collection[str]) -> list[str]:
        """Return the parameters that no worker has used yet, given this worker's unused ones. It is a collective."""
        if self._names:
            uses = torch.tensor([name not in unused for name in self._names], dtype=torch.int32, device=self._device)
            dist.all_reduce(uses)
            self._names = [name for name, count in zip(self._names, uses.tolist(), strict=True) if not count]
        return self._names
