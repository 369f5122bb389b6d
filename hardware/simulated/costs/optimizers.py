"""Lets torch's optimizers treat parameters as on the simulated device, whichever real one holds them."""

import importlib
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import torch

from hardware.simulated.costs.phases import BEGIN_PHASE
from hardware.simulated.torch_tools.replaced import replaced
from harness.environment.torch_private import tree_leaves

MODULE = importlib.import_module("torch.optim.optimizer")  # torch.optim does not export it
_COUNTING = ("Adadelta", "Adagrad", "Adam", "AdamW", "Adamax", "ASGD", "NAdam", "RAdam", "RMSprop", "Rprop")
_LABELS = {f"Optimizer.step#{name}.step" for name in _COUNTING}  # profiler labels of the optimizers that count steps


def for_each(is_rank: Callable[[], bool], has_streams: Callable[[], bool]) -> AbstractContextManager[None]:
    """Return a context in which a rank's optimizers launch one operator for all parameters together if it has streams.

    That is torch's default (`foreach`) for parameters on a device, but not for those on a CPU. Here the simulated
    device decides, wherever the parameters really lie. An explicit `foreach` still counts.
    """
    meanings = {"_get_foreach_kernels_supported_devices": lambda: ["cpu", "cuda"] if has_streams() else []}
    return replaced(MODULE, meanings, is_rank)


class StepCounters:
    """Recognises operators on optimizers' step counters, which lie on the host even if the parameters do not.

    Attributes:
        is_stepping: whether an optimizer that counts its steps is taking one.
    """

    def __init__(self) -> None:
        self.is_stepping = False

    def concern(self, operator: Any, inputs: tuple, output: Any) -> bool:
        """Return whether an operator that was just called changes or reads a step counter."""
        if operator.namespace == "profiler":  # torch's profiler labels show where an optimizer's step begins and ends
            self.is_stepping = operator is BEGIN_PHASE and inputs[0] in _LABELS
            return False
        if not self.is_stepping:
            return False
        # Within a step, an operator whose tensors are all scalars is taken to work on a counter.
        return all(leaf.dim() == 0 for leaf in tree_leaves((inputs, output)) if isinstance(leaf, torch.Tensor))
