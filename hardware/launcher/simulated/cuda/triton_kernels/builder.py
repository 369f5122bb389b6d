"""Extends the builder of Triton's interpreter, which computes the operations of one program with NumPy.

The interpreter holds bfloat16 and float8 as integers, and would add and multiply their bits. Here they are rounded
float32 values, which become bits only in memory.
"""
# ruff: noqa: D102 - the methods are those of triton's builder

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import torch
import triton.language as tl
from triton.runtime import interpreter
from triton.runtime.interpreter import InterpreterBuilder, TensorHandle

from hardware.launcher.simulated.cuda.refusals import refused
from hardware.launcher.simulated.cuda.triton_kernels import floats, libdevice
from hardware.launcher.simulated.cuda.triton_kernels.floats import NARROW
from hardware.launcher.simulated.cuda.triton_kernels.traffic import LaunchTraffic, Region
from hardware.launcher.simulated.fake import values
from harness.environment.patching import patch

ELEMENTWISE = "elementwise"  # the key of flops outside matmuls
_RATES = {"fp64": "float64", "fp32": "float32", "fp16": "float16", "bf16": "bfloat16"}  # all others are float8
_MOST_POLLS = 10_000  # a program that touches one address more often in a row is taken to wait for another program
_INSTEAD = "use other operations of triton.language, or torch's operators"
_refuse_waiting = refused("a Triton program that waits for another", "split the kernel into two launches")
_stored_as = interpreter._get_np_dtype  # gives the NumPy dtype in memory; `_get_held_dtype` gives that for computing


def _get_held_dtype(dtype: Any) -> np.dtype:
    return np.dtype(np.float32) if dtype.scalar.name in NARROW else _stored_as(dtype)


def _round(handle: TensorHandle) -> None:
    if handle.data.dtype == bool:
        handle.dtype = tl.int1  # the interpreter gives a comparison the type of its operands
    elif (name := handle.dtype.scalar.name) in NARROW:
        handle.data = floats.rounded(handle.data, name)


def _to_bits(handle: TensorHandle) -> np.ndarray:
    return floats.to_bits(handle.data, name) if (name := handle.dtype.scalar.name) in NARROW else handle.data


def _from_bits(bits: np.ndarray, dtype: Any) -> TensorHandle:
    return TensorHandle(floats.from_bits(bits, dtype.name) if dtype.name in NARROW else bits, dtype)


class Builder(InterpreterBuilder):
    """Computes and counts the operations of programs.

    Attributes:
        traffic: the memory of the launch.
        flops: the flops of matmuls by the name of their rate, and all other flops under `ELEMENTWISE`.
        reads_integers: whether the launch has loaded integers that have values, on which its work may depend.
    """

    options: Any

    def __init__(self) -> None:
        super().__init__()
        self.options = replace(self.options, sanitize_overflow=False, supported_fp8_dtypes=("fp8e4nv", "fp8e5"))
        self.grid_idx: tuple[int, ...] | None = None
        self.begin(LaunchTraffic(()))

    def install(self) -> None:
        """Let the interpreter use this builder, permanently."""
        patch(interpreter, "interpreter_builder", self)
        patch(interpreter.interpreter_semantic, "builder", self)
        patch(interpreter, "_get_np_dtype", _get_held_dtype)
        patch(TensorHandle, "__post_init__", _round)  # so the result of every operation is rounded

    def begin(self, traffic: LaunchTraffic) -> None:
        """Begin to count a launch."""
        self.traffic, self.flops, self.reads_integers = traffic, Counter[str](), False
        self._polled = 0  # a hash of the program and the address of the last access; 0 if it had several addresses
        self._num_polls = 0  # how often in a row that access was repeated

    def __getattr__(self, name: str) -> Any:  # reached only for operations that the interpreter lacks
        refused(f"Triton's operation {name.removeprefix('create_')}", _INSTEAD)()

    def get_bf16(self, value: float) -> TensorHandle:
        return TensorHandle(np.array([value]), tl.bfloat16)

    def cast_impl(self, source: TensorHandle, dtype: Any) -> TensorHandle:
        return TensorHandle(source.data.astype(_get_held_dtype(dtype)), dtype.scalar)

    def create_fp_to_fp(self, source: TensorHandle, dtype: Any, rounding: Any) -> TensorHandle:
        if rounding == interpreter._ir.ROUNDING_MODE.RTZ:
            source = TensorHandle(floats.truncated(source.data, dtype.scalar.name), tl.float32)
        return self.cast_impl(source, dtype)

    def create_bitcast(self, source: TensorHandle, dtype: Any) -> TensorHandle:
        return _from_bits(_to_bits(source).view(_stored_as(dtype)), dtype.scalar)

    def create_int_to_ptr(self, source: TensorHandle, dtype: Any) -> TensorHandle:
        self.traffic.makes_pointers = True
        return self.create_bitcast(source, dtype)

    def binary_op(self, left: TensorHandle, right: TensorHandle, operation: Callable[..., np.ndarray]) -> TensorHandle:
        result = operation(left.data, right.data)
        self.flops[ELEMENTWISE] += result.size if result.dtype.kind == "f" else 0
        is_wider = result.itemsize > left.data.itemsize
        return TensorHandle(result.astype(left.data.dtype) if is_wider else result, left.dtype.scalar)

    def unary_op(self, argument: TensorHandle, operation: Callable[..., np.ndarray]) -> TensorHandle:
        self.flops[ELEMENTWISE] += argument.data.size
        return super().unary_op(argument, operation)

    def ternary_op(
        self, first: TensorHandle, second: TensorHandle, third: TensorHandle, operation: Callable[..., np.ndarray]
    ) -> TensorHandle:
        return TensorHandle(operation(first.data, second.data, third.data).astype(third.data.dtype), third.dtype.scalar)

    def create_fabs(self, argument: TensorHandle) -> TensorHandle:
        return self.unary_op(argument, np.abs)

    def create_dot(
        self, left: TensorHandle, right: TensorHandle, total: TensorHandle, precision: Any, _: int
    ) -> TensorHandle:
        name = left.dtype.scalar.name
        is_tf32 = name == "fp32" and precision == interpreter._ir.INPUT_PRECISION.TF32
        self.flops["tf32" if is_tf32 else _RATES.get(name, "float8")] += 2 * total.data.size * left.data.shape[-1]
        wide = np.promote_types(total.data.dtype, np.float32) if total.data.dtype.kind == "f" else total.data.dtype
        result = left.data.astype(wide, copy=False) @ right.data.astype(wide, copy=False) + total.data
        return TensorHandle(result.astype(total.data.dtype, copy=False), total.dtype.scalar)

    def create_dot_scaled(self, *arguments: object) -> None:
        refused("tl.dot_scaled", "scale the operands, and call tl.dot")()

    def create_extern_elementwise(
        self, library: str, path: str, symbol: str, arguments: Sequence[TensorHandle], dtype: Any, is_pure: bool
    ) -> TensorHandle:
        result = libdevice.computed(symbol, [argument.data for argument in arguments])
        self.flops[ELEMENTWISE] += result.size
        return TensorHandle(result.astype(_get_held_dtype(dtype)), dtype.scalar)

    def create_inline_asm(self, *arguments: object) -> None:
        refused("inline assembly in a Triton kernel", _INSTEAD)()

    def create_masked_load(
        self, pointers: TensorHandle, mask: TensorHandle | np.ndarray, other: TensorHandle | None, *arguments: object,
        **named: object,
    ) -> TensorHandle:  # fmt: skip
        dtype = pointers.get_element_ty()
        stored = _stored_as(dtype)
        region, active = self._touch(pointers, mask, writes=False)
        fallback = np.zeros(pointers.data.shape, stored) if other is None else _to_bits(other).view(stored)
        if region.state == values.UNWRITTEN:  # a large fake tensor, whose memory holds no values
            made_up = values.stand_in(torch.float32 if dtype.is_floating() else torch.int64)
            fallback_values = _from_bits(fallback, dtype).data
            return TensorHandle(np.where(active, made_up, fallback_values).astype(fallback_values.dtype), dtype)
        self.reads_integers |= not dtype.is_floating()
        return _from_bits(interpreter._interpreter.load(pointers.data, active, fallback, stored), dtype)

    def create_masked_store(
        self, pointers: TensorHandle, value: TensorHandle, mask: TensorHandle | np.ndarray, *arguments: object
    ) -> None:
        _, active = self._touch(pointers, mask, writes=True)
        if self.traffic.has_values:
            interpreter._interpreter.store(pointers.data, _to_bits(value), active)

    def create_atomic_cas(
        self, pointers: TensorHandle, expected: TensorHandle, value: TensorHandle, *arguments: object
    ) -> TensorHandle:
        old = self._load_all(pointers)
        self.create_masked_store(pointers, value, TensorHandle(_to_bits(old) == _to_bits(expected), tl.int1))
        return old

    def create_atomic_poll(
        self, pointers: TensorHandle, expected: TensorHandle, timeout_ns: object, *arguments: object
    ) -> TensorHandle:
        """Look once, since no other program runs meanwhile. Without a timeout, `timeout_ns` is not a handle."""
        matches = self._load_all(pointers).data == expected.data
        if not (matches.all() or isinstance(timeout_ns, TensorHandle)):
            _refuse_waiting()
        return TensorHandle(matches, tl.int1)

    def create_atomic_rmw(
        self, operation: Any, pointers: TensorHandle, value: TensorHandle, mask: TensorHandle, *arguments: object
    ) -> TensorHandle:
        old = self.create_masked_load(pointers, mask, None)
        self._touch(pointers, mask, writes=True)
        if not self.traffic.has_values:
            return old
        if (name := value.dtype.scalar.name) not in NARROW:  # it is neither bfloat16 nor float8
            return super().create_atomic_rmw(operation, pointers, value, mask, *arguments)
        if operation != interpreter._ir.ATOMIC_OP.FADD:
            refused(f"an atomic operation on {name} other than tl.atomic_add", "use float32")()
        return self._add_atomically(pointers, value, mask.data.copy(), old)

    def _load_all(self, pointers: TensorHandle) -> TensorHandle:
        return self.create_masked_load(pointers, np.ones(pointers.data.shape, bool), None)

    def _add_atomically(
        self, pointers: TensorHandle, value: TensorHandle, pending: np.ndarray, old: TensorHandle
    ) -> TensorHandle:
        """Add in rounds, in each of which an address occurs once. `pending` is the mask of what has yet to be added."""
        native = interpreter._interpreter
        name = value.dtype.scalar.name
        stored = _stored_as(value.dtype)
        while (places := np.flatnonzero(pending)).size:
            this_round = np.zeros(pending.shape, bool)
            _, first_of_each_address = np.unique(pointers.data.ravel()[places], return_index=True)
            this_round.flat[places[first_of_each_address]] = True
            bits = native.load(pointers.data, this_round, np.zeros(this_round.shape, stored), stored)
            before = floats.from_bits(bits, name)
            native.store(pointers.data, floats.to_bits(before + value.data, name), this_round)
            old.data[this_round] = before[this_round]
            pending = pending & ~this_round
        return old

    def _touch(
        self, pointers: TensorHandle, mask: TensorHandle | np.ndarray, writes: bool
    ) -> tuple[Region, np.ndarray]:
        """Count an access, and return its region and mask. Refuse a polling loop: no other program runs meanwhile."""
        active = mask.data if isinstance(mask, TensorHandle) else mask  # a tensor descriptor's mask is an array
        access = hash((self.grid_idx, pointers.data.item())) if pointers.data.size == 1 else 0
        self._num_polls = self._num_polls + 1 if access and access == self._polled else 0
        self._polled = access
        if self._num_polls > _MOST_POLLS:
            _refuse_waiting()
        size = _stored_as(pointers.get_element_ty()).itemsize
        active = np.broadcast_to(active, pointers.data.shape).astype(bool)
        return self.traffic.touch(pointers.data, active, size, writes)
