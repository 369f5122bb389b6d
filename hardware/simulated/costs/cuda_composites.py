"""Charges the functions that torch takes apart differently on CUDA as the operators that they call on a CPU.

A dispatch mode sees only their parts, so they are replaced at autograd's dispatch key. The GPU still computes them with
its own kernels. Their charges are recorded once for each signature, from the same call on fake tensors of the CPU.
"""

import threading
from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from hardware.simulated.costs.compute import Charge, Roofline
from hardware.simulated.costs.counts.operands import tensors
from hardware.simulated.costs.gpu.cuda_operators import run_decomposed
from hardware.simulated.costs.gpu_meter import GpuMeter, end_kernel
from hardware.simulated.costs.metering import OperatorMeter
from hardware.simulated.costs.substitution import Substitution
from harness.environment.torch_private import FakeTensorMode, require, tree_map_only

KEPT_CALLS = 1000  # the signatures whose charges are kept; when there are more, all are forgotten
_aten = torch.ops.aten
_RECURRENT = (_aten.lstm, _aten.gru, _aten.rnn_tanh, _aten.rnn_relu)
_CELLS = (_aten.lstm_cell.default, _aten.gru_cell.default)
_COMPOSITES = (
    *(_aten.dropout.default, _aten.rms_norm.default, _aten.scaled_dot_product_attention.default),
    *_CELLS,
    *(layer.input for layer in _RECURRENT),
    *(layer.data for layer in _RECURRENT),  # for packed sequences
)
_LATE_PASS = 2**62  # a meter that has seen this backward pass charges no other for its start
_thread = threading.local()  # its attribute `charger` is the `Charger` of the calling rank


@dataclass(frozen=True)
class _Modes:
    """The settings of the calling thread on which the operators of a call depend."""

    has_gradients: bool
    has_autocast: bool
    autocast_dtype: torch.dtype


@dataclass(frozen=True)
class _Recording:
    """The charges and the strides that a call has on the CPU.

    Args:
        forward, backward: the charges of both passes, each as its seconds to launch and to run.
        strides: those of its first result, which decide whether a later `reshape` has to copy.
        gradient_strides: those of the gradients of its tensor arguments, by position, for the same reason.
    """

    forward: list[tuple[float, float]]
    backward: list[tuple[float, float]]
    unpriced: Counter[str]
    strides: tuple[int, ...]
    gradient_strides: dict[int, tuple[int, ...]]


Recordings = dict[Hashable, _Recording]  # those of one run, by the kind of device and the signature of the call


class Charger:
    """Charges the composite functions of one rank.

    Args:
        charge, free: the callbacks that `Compute.watch` describes. The rank's meter gets `is_free` in place of `free`.
    """

    def __init__(self, roofline: Roofline, recordings: Recordings, charge: Charge, free: Callable[[], bool]) -> None:
        self._roofline = roofline
        self._recordings = recordings
        self._charge = charge
        self._free = free
        self._substitution = Substitution("charges of the same call on the CPU", self._replay)
        self.unpriced = Counter[str]()

    def is_free(self) -> bool:
        """Return whether an operator that is called now has no charge of its own."""
        substitution = self._substitution
        return substitution.is_hidden or self._free() or (substitution.has_prices and substitution.charge_priced_node())

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Charge the calling thread's composite functions in a block, while `replace_composites` is in force."""
        _thread.charger = self
        try:
            yield
        finally:
            _thread.charger = None

    def call(self, operator: Any, args: tuple, kwargs: dict[str, Any]) -> Any:
        """Run a composite function on the GPU, and charge the CPU's operators for it and for its backward pass."""
        inputs = tensors(args).values()
        if self.is_free() or any(type(tensor) not in (Tensor, nn.Parameter) for tensor in inputs):
            return run_decomposed(operator, args, kwargs)
        if operator is _aten.rms_norm.default and self._roofline.fused:
            return _run_rms_norm_in_parts(*args)
        recording = self._get_or_record(operator, args, kwargs)
        if recording.forward:
            end_kernel(*inputs)
        self._replay(recording.forward)  # first, since activation checkpointing may end its pass inside the call
        self.unpriced.update(recording.unpriced)
        with self._substitution.hidden():
            if operator in _CELLS:  # autograd sums the gradients of a loop's steps in aliases, which have no price
                args = tree_map_only(Tensor, _aten.alias.default, args)
                inputs = tensors(args).values()
            output = run_decomposed(operator, _restride_gradients(args, recording.gradient_strides), kwargs)
            first, *others = output if isinstance(output, tuple) else (output,)
            first = _restride(recording.strides, first)
        self._substitution.price_backward(inputs, (first, *others), recording.backward)
        return (first, *others) if others else first

    def _get_or_record(self, operator: Any, args: tuple, kwargs: dict[str, Any]) -> _Recording:
        modes = _Modes(torch.is_grad_enabled(), torch.is_autocast_enabled("cuda"), torch.get_autocast_dtype("cuda"))
        is_recomputing = torch._C._current_graph_task_id() != -1
        key = id(self._roofline), operator, modes, is_recomputing, _describe_argument(args), *kwargs.items()
        if key not in self._recordings:
            if len(self._recordings) == KEPT_CALLS:
                self._recordings.clear()
            roofline = _launch_as_in_backward(self._roofline) if is_recomputing else self._roofline
            with ThreadPoolExecutor(1) as pool:  # a new thread has none of the rank's modes, hooks and autocast
                recording = pool.submit(_record_call, roofline, operator, args, kwargs, modes)
            self._recordings[key] = recording.result()
        return self._recordings[key]

    def _replay(self, charges: list[tuple[float, float]]) -> None:
        if charges:
            end_kernel()
        for launch_s, run_s in charges:
            self._charge(launch_s, run_s)


@contextmanager
def replace_composites() -> Iterator[None]:
    """Pass the composite functions of CUDA tensors to the calling thread's `Charger`, if it has one, in a block."""
    require("a simulated GPU")
    library = torch.library.Library("aten", "IMPL")
    for operator in _COMPOSITES:
        library.impl(operator, partial(_call_composite, operator), "AutogradCUDA")
    try:
        yield
    finally:
        library._destroy()


def _call_composite(operator: Any, *args: Any, **kwargs: Any) -> Any:
    charger: Charger | None = getattr(_thread, "charger", None)
    return run_decomposed(operator, args, kwargs) if charger is None else charger.call(operator, args, kwargs)


def _run_rms_norm_in_parts(x: Tensor, shape: list[int], weight: Tensor | None = None, eps: Any = None) -> Tensor:
    """Compute RMSNorm by the CPU's separate operators, which the meter fuses with those before and after them."""
    return run_decomposed(_aten._fused_rms_norm.default, (x, shape, weight, eps), {})[0]


def _restride(strides: tuple[int, ...], tensor: Tensor | None) -> Any:
    """Return a tensor with these strides. A hook gets None for a gradient that autograd has not computed."""
    if tensor is None or tensor.stride() == strides or 0 in strides:
        return tensor
    return tensor.new_empty_strided(tensor.shape, strides).copy_(tensor)


def _restride_gradients(args: tuple, strides_by_position: dict[int, tuple[int, ...]]) -> tuple:
    """Return the arguments with aliases of some tensors, whose gradients get these strides."""
    arguments = list(args)
    for position, strides in strides_by_position.items():
        arguments[position] = _aten.alias.default(args[position])
        arguments[position].register_hook(partial(_restride, strides))
    return tuple(arguments)


def _describe_argument(value: Any) -> Hashable:
    """Return all of an argument that the operators of a call can depend on."""
    if isinstance(value, list | tuple):
        return tuple(map(_describe_argument, value))
    if not isinstance(value, Tensor):
        return value
    if value.is_cpu:  # the batch sizes of a packed sequence
        return tuple(torch._C.TensorBase.tolist(value))  # `Tensor.tolist` would wait for the simulated device
    return value.shape, value.stride(), value.dtype, value.requires_grad


def _launch_as_in_backward(roofline: Roofline) -> Roofline:
    """Return the device with the overhead of a backward pass for all its operators."""
    overhead_s = roofline.operator_overhead_s + roofline.backward_overhead_s
    return replace(roofline, operator_overhead_s=overhead_s, backward_overhead_s=0.0)


def _record_call(roofline: Roofline, operator: Any, args: tuple, kwargs: dict, modes: _Modes) -> _Recording:
    """Return the charges of a call, and of the backward pass from its first result, with fake tensors of the CPU."""
    charges: list[tuple[float, float]] = []
    meter = roofline.watch(lambda *seconds: charges.append(seconds), read=lambda: None, free=lambda: False)
    assert isinstance(meter, OperatorMeter)
    meter.last_pass = _LATE_PASS
    if isinstance(meter, GpuMeter):
        meter.has_values = True
    with FakeTensorMode(allow_non_fake_inputs=True), torch.set_grad_enabled(modes.has_gradients):
        fake_args = tree_map_only(Tensor, _make_fake, args)
        with meter, torch.autocast("cpu", modes.autocast_dtype, enabled=modes.has_autocast):
            output = operator(*fake_args, **kwargs)
        num_forward = len(charges)
        first = output[0] if isinstance(output, tuple) else output
        leaves = [tensor for tensor in tensors(fake_args).values() if tensor.requires_grad]
        gradients: dict[int, Tensor | None] = {}  # by the id of the leaf
        if first.grad_fn is not None:
            # The next step of an LSTM also takes the cell state.
            used = output if operator is _aten.lstm_cell.default else (first,)
            seeds = [torch.empty_like(result) for result in used]
            with meter:
                results = torch.autograd.grad(used, leaves, seeds, allow_unused=True)
            gradients = dict(zip(map(id, leaves), results, strict=True))
    gradient_strides = {}
    for position, argument in enumerate(fake_args):
        if (gradient := gradients.get(id(argument))) is not None:
            gradient_strides[position] = gradient.stride()
    return _Recording(charges[:num_forward], charges[num_forward:], meter.unpriced, first.stride(), gradient_strides)


def _make_fake(tensor: Tensor) -> Tensor:
    if tensor.is_cpu:
        return tensor
    return torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, requires_grad=tensor.requires_grad)
