"""Reads and adds to a coordinate of a model, for every way to store it.

    float32, float64  plain or atomic additions
    int16             the bits of a bfloat16, the upper half of a float32, rounded stochastically
    int8              a fixed-point number of `quantum` steps in [-127, 127], rounded stochastically
    Hot               a float model whose hottest (most often updated) coordinates are replicated

Stochastic rounding takes the upper neighbour with the probability that makes the mean right: Buckwild! (De Sa, Zhang,
Olukotun, Re, NIPS 2015, section 4). Its random bits are a hash of the update and the coordinate, so that they do
not depend on the order of arrival.
"""

import math
from typing import Any, NamedTuple

import numpy as np
from numba import njit, types
from numba.extending import intrinsic, overload

from harness.kernels.native import INLINE, atomic_add, inlined

_SLOT = np.empty(0, np.int32)  # tells `_read_at` the type of the elements of `Hot.slots`


class Step(NamedTuple):
    """The settings that all updates of a chunk share."""

    learning_rate: float
    atomic: bool  # whether additions to the model are atomic
    quantum: float  # the value of one step of an int8 model; 0 for other models
    scratch: int = 0  # the address of the worker's own `Kernel.scratch_bytes`, which last from a `read` to its `write`


class Hot(NamedTuple):
    """A model in two arrays: coordinate j is at slots[j] in `hot`, or at j in `cold` if slots[j] is -1.

    The arrays are given by address: numba would count references to them at every nonzero, which costs fifty times as
    much.

    Args:
        cold, hot: addresses of numbers.
        slots: address of int32.
        number: an empty array of the numbers' type.
        prefix: K if the hot coordinates are the first K, in their order, so that `slots` need not be read; else 0.
    """

    cold: int
    hot: int
    slots: int
    number: np.ndarray
    prefix: int = 0


@njit(nogil=True)
def hashed(salt: int, number: int) -> int:
    """Return 64 random bits (splitmix64 of Steele, Lea, Flood, OOPSLA 2014), uint64."""
    bits = np.uint64(salt) + np.uint64(number) * np.uint64(0x9E3779B97F4A7C15)
    bits = (bits ^ (bits >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    bits = (bits ^ (bits >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return bits ^ (bits >> np.uint64(31))


@njit(nogil=True)
def uniform(bits: int) -> float:
    """Return a number in [0, 1), made from 64 random bits."""
    return np.float64(bits >> np.uint64(11)) * 2.0**-53


@njit(nogil=True)
def normal(bits: int) -> float:
    """Return a standard normal number, made from 64 random bits (Box and Muller, Ann. Math. Statist. 1958)."""
    radius = (np.float64(bits >> np.uint64(32)) + 1.0) * 2.0**-32  # at least 2^-32, so the result is within 6.7 of 0
    angle = np.float64(bits & np.uint64(0xFFFFFFFF)) * 2.0**-32
    return math.sqrt(-2.0 * math.log(radius)) * math.cos(2.0 * math.pi * angle)


@intrinsic
def _cast_bits_to_float(typing_context: Any, bits: Any) -> Any:
    """Return the float32 with the bits of a uint32."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.bitcast(arguments[0], context.get_value_type(types.float32))

    return types.float32(types.uint32), generate


@intrinsic
def _read_at(typing_context, address, position, template):
    """Return the number at `position` in the array at `address`, which has the type of the array `template`."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.load(_emit_address(context, builder, signature, arguments))

    return template.dtype(address, position, template), generate


@intrinsic
def _write_at(typing_context, address, position, template, value):
    """Write the number that `_read_at` reads."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        number = context.cast(builder, arguments[3], signature.args[3], signature.args[2].dtype)
        builder.store(number, _emit_address(context, builder, signature, arguments))
        return context.get_dummy_value()

    return types.void(address, position, template, value), generate


@intrinsic
def _add_atomically_at(typing_context, address, position, template, value):
    """Add to the number that `_read_at` reads, atomically."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        number = context.cast(builder, arguments[3], signature.args[3], signature.args[2].dtype)
        builder.atomic_rmw("fadd", _emit_address(context, builder, signature, arguments), number, "acq_rel")
        return context.get_dummy_value()

    return types.void(address, position, template, value), generate


def _emit_address(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
    kind = context.get_data_type(signature.args[2].dtype).as_pointer()
    position = context.cast(builder, arguments[1], signature.args[1], types.intp)
    return builder.gep(builder.inttoptr(arguments[0], kind), [position])


@intrinsic
def _cast_float_to_bits(typing_context: Any, number: Any) -> Any:
    """Return the bits of a float32 as a uint32."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.bitcast(arguments[0], context.get_value_type(types.uint32))

    return types.uint32(types.float32), generate


def load(weights: Any, j: int, step: Step) -> float:
    """Return coordinate j of a model, as a float."""
    raise NotImplementedError  # only compiled code calls `load` and `add`, and the overloads below implement them


def add(weights: Any, j: int, change: float, step: Step, salt: int) -> None:
    """Add to coordinate j of a model.

    Args:
        salt: uint64, different for every update; it seeds the stochastic rounding.
    """
    raise NotImplementedError


@overload(load, jit_options=INLINE)
def _load(weights, j, step):
    if isinstance(weights, types.NamedTuple):  # a `Hot`
        return _load_hot
    return {types.int8: _load_int8, types.int16: _load_bfloat16}.get(weights.dtype, _load_float)


@overload(add, jit_options=INLINE)
def _add(weights, j, change, step, salt):
    if isinstance(weights, types.NamedTuple):
        return _add_hot
    return {types.int8: _add_int8, types.int16: _add_bfloat16}.get(weights.dtype, _add_float)


def _load_float(weights, j, step):
    return weights[j]


def _add_float(weights, j, change, step, salt):
    if step.atomic:
        atomic_add(weights, j, change)
    else:
        weights[j] += change


@inlined
def _decode_bfloat16(bits):
    return _cast_bits_to_float(np.uint32(np.uint16(bits)) << np.uint32(16))


def _load_bfloat16(weights, j, step):
    return _decode_bfloat16(weights[j])


def _add_bfloat16(weights, j, change, step, salt):
    exact = _cast_float_to_bits(np.float32(_decode_bfloat16(weights[j]) + change))
    noise = np.uint32(hashed(salt, j) >> np.uint64(48))  # as many random bits as the rounding cuts off
    weights[j] = np.int16(np.uint16((exact + noise) >> np.uint32(16)))


def _load_int8(weights, j, step):
    return np.float32(weights[j] * step.quantum)


def _add_int8(weights, j, change, step, salt):
    exact = weights[j] + change / step.quantum
    rounded = np.floor(exact + uniform(hashed(salt, j)))
    weights[j] = np.int8(min(max(rounded, -127.0), 127.0))


@intrinsic
def _select(typing_context, condition, yes, no):
    """Return `yes if condition else no` as an int64, without a branch."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        values = [context.cast(builder, arguments[i], signature.args[i], types.int64) for i in (1, 2)]
        picked = builder.select(arguments[0], *values)
        picked.set_metadata("unpredictable", builder.module.add_metadata([]))  # otherwise LLVM turns it into a branch
        return picked

    return types.int64(condition, yes, no), generate


@inlined
def _locate_coordinate(weights, j):
    """Return the address of the array that holds a coordinate, and its position there.

    Hot and cold coordinates alternate at random, so the processor would mispredict a branch for many of them.
    """
    slot = _read_at(weights.slots, j, _SLOT)
    return _select(slot < 0, weights.cold, weights.hot), _select(slot < 0, j, slot)


def _load_hot(weights, j, step):
    if j < weights.prefix:  # rows ascend, so the processor mispredicts this branch only once a row
        return _read_at(weights.hot, j, weights.number)
    if weights.prefix:
        return _read_at(weights.cold, j, weights.number)
    address, position = _locate_coordinate(weights, j)
    return _read_at(address, position, weights.number)


def _add_hot(weights, j, change, step, salt):  # only additions to `cold` are ever atomic
    if j < weights.prefix:
        _add_at(weights.hot, j, weights.number, change, False)
    elif weights.prefix:
        _add_at(weights.cold, j, weights.number, change, step.atomic)
    else:
        address, position = _locate_coordinate(weights, j)
        _add_at(address, position, weights.number, change, step.atomic and address == weights.cold)


@inlined
def _add_at(address, position, template, change, is_atomic):
    if is_atomic:
        _add_atomically_at(address, position, template, change)
    else:
        _write_at(address, position, template, _read_at(address, position, template) + change)
