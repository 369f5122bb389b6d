"""Charges the torch operators of a simulated rank as they are called, and reports when the host reads a value."""

from collections import Counter
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any

import torch

from hardware.simulated.costs.phases import BEGIN_PHASE
from hardware.simulated.costs.priced import has_price
from hardware.simulated.costs.synchronization import waits
from hardware.simulated.torch_backend.operators import ALIAS, Operators, wraps_others
from hardware.simulated.torch_backend.optimizers import StepCounters
from harness.environment.torch_private import FakeTensor

if TYPE_CHECKING:
    from hardware.simulated.costs.compute import Charge, Made, Roofline

_aten = torch.ops.aten
_DEVICE = torch.ops.prim.device.default
_DETACH = _aten.detach.default  # autograd calls it for saved tensors only while operators are watched
_UNLAUNCHED = {"prim", "profiler"}  # namespaces of operators that only ask for the device, or label a trace
_COPYING = ("all_reduce", "all_reduce_coalesced", "broadcast")  # functional collectives that copy their input first


class Meter(Operators):
    """Charges operators, and reports those for which the host waits.

    Attributes:
        unpriced: the calls of operators without a price of their own, by torch's name.
    """

    def __init__(
        self,
        roofline: "Roofline",
        charge: "Charge",
        read: Callable[[], None],
        free: Callable[[], bool],
        made: "Made | None",
    ) -> None:
        super().__init__()
        self._roofline, self._charge, self._read, self._free, self._made = roofline, charge, read, free, made
        self.unpriced = Counter[str]()
        self._steps = StepCounters()
        self._last_pass = -1  # torch's number of the last backward pass that was charged: numbers increase

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if func is _DEVICE and isinstance(args[0], FakeTensor):  # two of three calls, so this comes first
            return torch.device("meta") if args[0].fake_mode.in_kernel_invocation else args[0].fake_device
        if types and any(map(wraps_others, types)):
            return NotImplemented  # a DTensor, for example, then calls operators on its parts
        if func is BEGIN_PHASE and (phase_s := self._roofline.labelled_s(args[0])):
            self._charge(phase_s, 0.0)
        output = func(*args, **(kwargs or {}))
        if self._made is not None and not func.is_view:
            self._made(output)
        on_host = self._roofline.streams and self._steps.concern(func, args, output)
        if func.is_view or func in ALIAS:
            if self._roofline.view_s and func is not _DETACH and not self._free():
                self._charge(self._roofline.view_s, 0.0)
        elif not (func.namespace in _UNLAUNCHED or self._free()):
            self._charge(self._launch_s(func), 0.0 if on_host else self._run_s(func, args, kwargs or {}, output))
        if self._roofline.streams and not on_host and waits(func, args, kwargs):
            self._read()
        return output

    def _run_s(self, operator: Any, inputs: tuple, options: dict, output: Any) -> float:
        is_free, unpriced = _kind(operator)
        if is_free or is_on_meta(inputs, output):
            return 0.0  # the process group charges it, or nothing is written
        if unpriced and operator.overloadpacket.__name__ not in self._roofline.operator_efficiency:
            self.unpriced[unpriced] += 1
        return self._roofline.operator_s(operator, inputs, options, output)

    def _launch_s(self, operator: Any) -> float:
        roofline, backward_pass = self._roofline, torch._C._current_graph_task_id()
        launch_s = roofline.operator_overhead_s
        if backward_pass != -1:
            launch_s += roofline.backward_overhead_s
            if backward_pass > self._last_pass:
                launch_s += roofline.backward_start_s + (roofline.warm_up_s if self._last_pass == -1 else 0.0)
                self._last_pass = backward_pass
        own_s = roofline.operator_launch_s
        return launch_s + own_s.get(operator.overloadpacket.__name__, 0.0) if own_s else launch_s


class Reader(Operators):
    """Reports operators for which the host waits."""

    def __init__(self, read: Callable[[], None]) -> None:
        super().__init__()
        self._read = read

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        output = func(*args, **(kwargs or {}))
        if waits(func, args, kwargs):
            self._read()
        return output


@cache
def _kind(operator: Any) -> tuple[bool, str]:
    """Return whether a process group charges an operator, and its name if it has no price of its own, else nothing."""
    name = operator.overloadpacket.__name__
    shown = name if operator.namespace == "aten" else f"{operator.namespace}::{name}"
    return operator.namespace == "_c10d_functional" and name not in _COPYING, "" if has_price(operator) else shown


def is_on_meta(inputs: tuple, output: Any) -> bool:
    """Return whether the result of an operator is on the device "meta", and does not stand for one elsewhere."""
    if type(output) is torch.Tensor:
        return output.is_meta
    result = inputs if output is None else output
    while isinstance(result, list | tuple) and result:
        result = result[0]
    if isinstance(result, FakeTensor):
        return result.fake_device.type == "meta"
    return isinstance(result, torch.Tensor) and result.is_meta
