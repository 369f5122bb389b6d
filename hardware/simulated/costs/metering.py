"""Charges the torch operators of a simulated rank as they are called, and reports when the host reads a value."""

from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import cache
from typing import Any

import torch

from hardware.simulated.costs.counts.cycles import find_count
from hardware.simulated.costs.counts.flops import allows_tf32, counted
from hardware.simulated.costs.optimizers import StepCounters
from hardware.simulated.costs.phases import BEGIN_PHASE
from hardware.simulated.costs.priced import has_price
from hardware.simulated.costs.synchronization import waits
from hardware.simulated.torch_tools.operators import ALIAS, wraps_others
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import FakeTensor
from harness.problems.fake.spending import SPEND
lazy from hardware.simulated.costs.compute import Charge, Made, Roofline

_aten = torch.ops.aten
_DEVICE = torch.ops.prim.device.default
DETACH = _aten.detach.default  # autograd calls it for saved tensors only while operators are watched
_UNLAUNCHED = {"prim", "profiler"}  # namespaces of operators that only ask for the device, or label a trace
_COPYING = ("all_reduce", "all_reduce_coalesced", "broadcast")  # functional collectives that copy their input first
_BATCH_NORM = _aten.cudnn_batch_norm.default
_BATCH_NORM_BACKWARD = _aten.cudnn_batch_norm_backward.default
_CONVERT = _aten._to_copy.default
_PINNING = (_aten._pin_memory.default, _aten.is_pinned.default)


@dataclass(slots=True)
class Price:
    """The cost of a call, as far as it follows from the operator, its arguments and its result.

    Args:
        run_s: the seconds that it runs; None for a view.
        unpriced: the operator's name if it has no cost model and is timed as one pass over its tensors; else "".
        holds: returns whether torch's switches are still those under which it was priced; None if none matter.
    """

    operator: Any
    run_s: float | None
    unpriced: str = ""
    holds: Callable[[], bool] | None = None


class OperatorMeter(DispatchMode):
    """Charges operators, and reports those for which the host waits.

    Args:
        roofline: the cost model of the device.
        charge, read, free, made: the callbacks that `Compute.watch` describes.

    Attributes:
        unpriced: counts the calls of operators without a cost model of their own, by torch's name.
        steps: recognises the step counters of optimizers.
        last_pass: torch's number of the last backward pass that was charged. The numbers increase.
    """

    def __init__(
        self,
        roofline: Roofline,
        charge: Charge,
        read: Callable[[], None],
        free: Callable[[], bool],
        made: Made | None,
    ) -> None:
        super().__init__()
        self._roofline = roofline
        self._charge = charge
        self._read = read
        self._free = free
        self._made = made
        self.unpriced = Counter[str]()
        self.steps = StepCounters()
        self.last_pass = -1

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        """Run an operator, and charge it. Every operator passes here, so the steps are not functions of their own."""
        if func is _DEVICE and isinstance(args[0], FakeTensor):  # two of three calls, so this comes first
            return torch.device("meta") if args[0].fake_mode.in_kernel_invocation else args[0].fake_device
        if types and any(map(wraps_others, types)):
            return NotImplemented  # a DTensor, for example, then calls operators on its parts
        if func is BEGIN_PHASE and (phase_s := self._roofline.labelled_s(args[0])):
            self._charge(phase_s, 0.0)  # the Python code of a phase, such as an optimizer's step, takes the host's time

        output = func(*args, **(kwargs or {}))
        if self._made is not None and not func.is_view:
            self._made(output)

        # A view, or an operator on an optimizer's step counter, costs only the host's time. Others run on the device.
        on_host = self._roofline.streams and self.steps.concern(func, args, output)
        if func.is_view or func in ALIAS:
            if self._roofline.view_s and func is not DETACH and not self._free():
                self._charge(self._roofline.view_s, 0.0)
        elif not (func.namespace in _UNLAUNCHED or self._free()):
            self.charge(Price(func, 0.0) if on_host else self._compute_price(func, args, kwargs or {}, output))

        if self._roofline.streams and not on_host and waits(func, args, kwargs):
            self._read()
        return output

    @property
    def sees_views(self) -> bool:
        """Whether a view can lead to a charge."""
        return self._roofline.streams or self._roofline.view_s > 0

    @property
    def sees_waits(self) -> bool:
        """Whether the meter must see the calls for which the host waits; `price` and `charge` do not report them."""
        return self._roofline.streams

    def prepared(self) -> AbstractContextManager[None]:
        """Return the context that the meter needs if `repeats/mode.py` passes calls to it without entering it."""
        return nullcontext()

    @property
    def skips(self) -> Callable[[], bool]:
        """A function that returns whether an operator that is called now has no charge of its own."""
        return self._free

    def price(self, operator: Any, inputs: tuple, options: dict, output: Any) -> Price:
        """Return the price of a call of one of ATen's operators, without charging it."""
        if operator.is_view or operator in ALIAS:
            return Price(operator, None)
        if self._roofline.streams and self.steps.concern(operator, inputs, output):
            return Price(operator, 0.0)
        price = self._compute_price(operator, inputs, options, output)
        # The price of a matmul, a convolution or attention holds only until TF32 is switched on or off.
        if "tf32" in self._roofline.flops_per_s and (product := counted(operator)) is not None:
            allowed = allows_tf32(product)
            price.holds = lambda: allows_tf32(product) == allowed
        return price

    def charge(self, price: Price) -> None:
        """Charge a call that is made now."""
        if price.run_s is not None:
            if price.unpriced:
                self.unpriced[price.unpriced] += 1
            self._charge(self._launch_s(price.operator), price.run_s)
        elif view_s := self.time_launch(price):
            self._charge(view_s, 0.0)

    def time_launch(self, price: Price) -> float:
        """Return the seconds that the host needs for a call now. The first call of a backward pass also starts it."""
        if price.run_s is None:
            return 0.0 if price.operator is DETACH else self._roofline.view_s
        return self._launch_s(price.operator)

    def _compute_price(self, operator: Any, inputs: tuple, options: dict, output: Any) -> Price:
        if operator is SPEND and not is_on_meta(inputs, output):
            return Price(operator, 1e-9 * inputs[1])  # `spend_time` passes its duration in nanoseconds
        if _is_transfer(operator, inputs, output):
            return Price(DETACH, None)  # the one price without a launch
        operator, inputs, output = _translate_call(operator, inputs, output)
        is_free, unpriced = _classify_operator(operator)
        if is_free or is_on_meta(inputs, output):
            return Price(operator, 0.0)  # the process group charges it, or nothing is written
        # An operator has a price after all if the device states its efficiency, or if its cycles on a CPU are known.
        if unpriced and operator.overloadpacket.__name__ in self._roofline.operator_efficiency:
            unpriced = ""
        if unpriced and not self._roofline.streams and find_count(operator):
            unpriced = ""
        return Price(operator, self._roofline.operator_s(operator, inputs, options, output), unpriced)

    def _launch_s(self, operator: Any) -> float:
        """Return the seconds in which the host launches an operator now, and note a backward pass that it starts."""
        roofline = self._roofline
        backward_pass = torch._C._current_graph_task_id()  # -1 outside of a backward pass
        launch_s = roofline.operator_overhead_s
        if backward_pass != -1:
            launch_s += roofline.backward_overhead_s
            if backward_pass > self.last_pass:  # this is the first operator of its pass
                launch_s += roofline.backward_start_s + (roofline.warm_up_s if self.last_pass == -1 else 0.0)
                self.last_pass = backward_pass
        if roofline.operator_launch_s:
            launch_s += roofline.operator_launch_s.get(operator.overloadpacket.__name__, 0.0)
        return launch_s


class Reader(DispatchMode):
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
def _classify_operator(operator: Any) -> tuple[bool, str]:
    """Return whether a process group charges an operator instead of the meter, and `Price.unpriced` for it."""
    name = operator.overloadpacket.__name__
    full_name = name if operator.namespace == "aten" else f"{operator.namespace}::{name}"
    is_charged_by_group = operator.namespace == "_c10d_functional" and name not in _COPYING
    unpriced = "" if has_price(operator) else full_name
    return is_charged_by_group, unpriced


def is_on_meta(inputs: tuple, output: Any) -> bool:
    """Return whether the result of an operator is on the device "meta", and does not stand for one elsewhere."""
    if type(output) is torch.Tensor:
        return output.is_meta
    # The first of several results decides, or the first input if there is no result.
    first = inputs if output is None else output
    while isinstance(first, list | tuple) and first:
        first = first[0]
    if isinstance(first, FakeTensor):
        return first.fake_device.type == "meta"
    return isinstance(first, torch.Tensor) and first.is_meta


def _translate_call(operator: Any, inputs: tuple, output: Any) -> tuple[Any, tuple, Any]:
    """Translate a real GPU's operator, inputs and output into those of the CPU's call. Most calls stay as they are."""
    if operator is _BATCH_NORM:
        return _aten.native_batch_norm.default, inputs, output[:3]  # the fourth result is cuDNN's workspace
    if operator is _BATCH_NORM_BACKWARD:
        images, gradient, *statistics, eps, _ = inputs
        is_training = True  # autograd calls the CPU's operator itself for a BatchNorm in eval mode
        arguments = gradient, images, *statistics, is_training, eps, [True, True, True]
        return _aten.native_batch_norm_backward.default, arguments, output
    return operator, inputs, output


def _is_transfer(operator: Any, inputs: tuple, output: Any) -> bool:
    """Return whether a call only brings values to the GPU or back, which a run on the CPU has no need to do."""
    if operator is _CONVERT:
        return bool(inputs[0].is_cuda != output.is_cuda and inputs[0].dtype == output.dtype)
    return operator in _PINNING
