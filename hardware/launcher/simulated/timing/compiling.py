"""Charge the time and the memory of fused kernels for what `torch.compile` would compile, in both passes.

Nothing is compiled: values are those of eager mode.

Graph breaks, CUDA graphs and Inductor's reuse of an input's memory for an output are not modelled.
"""

from bisect import bisect_right
from collections.abc import Callable
from functools import wraps
from typing import Any

import torch

from hardware.launcher.simulated.ranks.engine import in_main_thread
from hardware.launcher.simulated.timing.notes import note
from hardware.simulated.costs.gpu_meter import GpuMeter
from harness.environment.torch_private import tree_leaves

_KEPT = 2**16  # backward passes are recognised for at least this many of the latest calls of compiled functions


class Regions:
    """Tells a meter to fuse while a compiled function runs, or an autograd node that one has made.

    Attributes:
        edges: two autograd sequence numbers for each call: that of its first node, and that of the first node after it.
    """

    def __init__(self, meter: GpuMeter) -> None:
        self._meter = meter
        self._is_inside = False  # whether a compiled function is running
        self.edges = list[int]()

    def fused(self, function: Callable) -> Callable:
        """Return a function whose operators are fused."""

        @wraps(function)
        def call(*arguments: Any, **options: Any) -> Any:
            if self._is_inside or not in_main_thread():
                return function(*arguments, **options)
            note(
                "torch.compile compiled nothing: successive elementwise operators and reductions of its functions are "
                "one kernel in time and memory, but compiling, graph breaks and CUDA graphs are left out"
            )
            self._is_inside = True
            self.edges.append(torch.autograd._get_sequence_nr())
            try:
                results = function(*arguments, **options)
                outputs = filter(torch.is_tensor, tree_leaves(results))
                local_tensors = (getattr(output, "_local_tensor", output) for output in outputs)  # of DTensors
                self._meter.end_kernel(*(tensor for tensor in local_tensors if type(tensor) is torch.Tensor))
                return results
            finally:
                self._is_inside = False
                self.edges.append(torch.autograd._get_sequence_nr())
                if len(self.edges) > 4 * _KEPT:
                    del self.edges[: 2 * _KEPT]
                self.update()

        return call

    def update(self) -> None:
        """Tell the meter whether to fuse the next operator. A compiled node comes after an odd number of `edges`."""
        node = None if self._is_inside else torch._C._current_autograd_node()
        is_compiled = self._is_inside or (node is not None and bisect_right(self.edges, node._sequence_nr()) % 2 == 1)
        self._meter.switch(is_compiled)


regions: Regions | None = None  # in a rank on a simulated GPU


def compiled(model: Any = None, *, backend: Any = None, disable: bool = False, **options: Any) -> Any:
    """Stand for `torch.compile`. A module is wrapped as it is there, so that its state dict has the same keys."""
    if model is None:
        return lambda model: compiled(model, backend=backend, disable=disable)
    if disable:
        return model
    fuses = regions is not None and backend in (None, "inductor") and not isinstance(model, type)
    if not isinstance(model, torch.nn.Module):
        return regions.fused(model) if regions and fuses else model
    wrapper: Any = torch.compiler.disable(model)
    if regions and fuses:
        wrapper.forward = regions.fused(wrapper.forward)
    return wrapper
