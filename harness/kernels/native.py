"""Prefetches, atomic operations and waiting, which numba lacks, as LLVM instructions and calls of the C library.

An `@intrinsic` gets the types of its arguments. It returns its signature, and a function that emits its instructions.
"""

import platform
from collections.abc import Callable
from typing import Any

from llvmlite import ir
from numba import njit, types
from numba.core import cgutils
from numba.extending import intrinsic, register_jitable

# The options of numba for functions that must be inlined, since a call per sample costs as much as ten nonzeros.
INLINE = {"nogil": True, "forceinline": True, "no_cfunc_wrapper": True}

# Decorators for functions that only compiled code calls. Such a function is compiled once for all kernels, so it must
# not call a kernel's own functions, which users may write.
called = register_jitable(nogil=True, no_cfunc_wrapper=True, cache=True)
inlined = register_jitable(**INLINE, cache=True)
LINE_BYTES = 64  # of a cache line
SPINS = 64  # polls of a waiting worker before it yields its core between polls
_PAUSES = {  # for each processor, the LLVM intrinsic that marks a spinning loop, and its arguments
    "x86_64": ("llvm.x86.sse2.pause", []),
    "aarch64": ("llvm.aarch64.hint", [1]),
    "arm64": ("llvm.aarch64.hint", [1]),  # macOS's name for it
}

lock_mutex = types.ExternalFunction("pthread_mutex_lock", types.int32(types.intp))
try_mutex = types.ExternalFunction("pthread_mutex_trylock", types.int32(types.intp))
unlock_mutex = types.ExternalFunction("pthread_mutex_unlock", types.int32(types.intp))
yield_cpu = types.ExternalFunction("sched_yield", types.int32())


def _emit_address(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
    """Return the address of array[position], the first two arguments of an intrinsic."""
    data = context.make_array(signature.args[0])(context, builder, arguments[0]).data
    position = context.cast(builder, arguments[1], signature.args[1], types.intp)
    return builder.gep(data, [position])


@intrinsic
def borrowed(typing_context: Any, data: Any) -> Any:
    """Return an array, or a tuple of arrays, without reference counting: the caller must keep it alive.

    Numba counts references atomically, at branches and at calls: often 100 ns for one nonzero.
    """

    def borrow(context: Any, builder: Any, kind: Any, value: Any) -> Any:
        if isinstance(kind, types.BaseTuple):
            parts = [borrow(context, builder, part, builder.extract_value(value, i)) for i, part in enumerate(kind)]
            return context.make_tuple(builder, kind, parts)
        if not isinstance(kind, types.Array):
            return value
        array = context.make_array(kind)(context, builder, value)
        array.meminfo = cgutils.get_null_value(array.meminfo.type)  # numba keeps the count of references there
        array.parent = cgutils.get_null_value(array.parent.type)
        return array._getvalue()

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return borrow(context, builder, data, arguments[0])

    return data(data), generate  # in this signature, the result has the type of the argument


def _make_prefetch(is_for_writing: bool) -> Callable[..., Any]:
    """Return the code generator of a prefetch of array[position]."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        address = builder.bitcast(_emit_address(context, builder, signature, arguments), cgutils.voidptr_t)
        number = ir.IntType(32)
        kind = ir.FunctionType(ir.VoidType(), [cgutils.voidptr_t, number, number, number])
        function = cgutils.get_or_insert_function(builder.module, kind, "llvm.prefetch.p0")
        keep_in_all_caches = number(3)
        data_cache = number(1)
        builder.call(function, [address, number(int(is_for_writing)), keep_in_all_caches, data_cache])
        return context.get_dummy_value()

    return generate


@intrinsic
def prefetch(typing_context: Any, array: Any, position: Any) -> Any:
    """Prefetch the cache line of array[position], without waiting for it."""
    return types.void(array, position), _make_prefetch(is_for_writing=False)


@intrinsic
def prefetch_to_write(typing_context: Any, array: Any, position: Any) -> Any:
    """Prefetch a cache line and take it away from other cores, so that a write to it need not ask them again."""
    return types.void(array, position), _make_prefetch(is_for_writing=True)


@intrinsic
def atomic_add(typing_context: Any, array: Any, position: Any, value: Any) -> Any:
    """Add `value` to array[position] atomically, and return the old value."""
    operation = "fadd" if isinstance(array.dtype, types.Float) else "add"

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        address = _emit_address(context, builder, signature, arguments)
        amount = context.cast(builder, arguments[2], signature.args[2], signature.args[0].dtype)
        return builder.atomic_rmw(operation, address, amount, "acq_rel")

    return array.dtype(array, position, value), generate


@intrinsic
def compare_and_swap(typing_context: Any, array: Any, position: Any, expected: Any, new: Any) -> Any:
    """Atomically set array[position] to `new` if it is `expected`; return whether it was."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        address = _emit_address(context, builder, signature, arguments)
        numbers = zip(arguments[2:], signature.args[2:], strict=True)
        old, fresh = (context.cast(builder, value, kind, signature.args[0].dtype) for value, kind in numbers)
        return builder.extract_value(builder.cmpxchg(address, old, fresh, "acq_rel", "acquire"), 1)

    return types.boolean(array, position, expected, new), generate


@intrinsic
def load_acquire(typing_context: Any, array: Any, position: Any) -> Any:
    """Return the current array[position]; later operations are not moved before it."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        address = _emit_address(context, builder, signature, arguments)
        return builder.load_atomic(address, "acquire", align=signature.return_type.bitwidth // 8)

    return array.dtype(array, position), generate


@intrinsic
def store_release(typing_context: Any, array: Any, position: Any, value: Any) -> Any:
    """Set array[position] to `value`; earlier operations are not moved behind it."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        address = _emit_address(context, builder, signature, arguments)
        number = context.cast(builder, arguments[2], signature.args[2], signature.args[0].dtype)
        builder.store_atomic(number, address, "release", align=signature.args[0].dtype.bitwidth // 8)
        return context.get_dummy_value()

    return types.void(array, position, value), generate


@intrinsic
def _pause(typing_context: Any) -> Any:
    """Tell the processor that this is a spinning loop."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        if platform.machine() in _PAUSES:
            name, numbers = _PAUSES[platform.machine()]
            kind = ir.FunctionType(ir.VoidType(), [ir.IntType(32)] * len(numbers))
            function = cgutils.get_or_insert_function(builder.module, kind, name)
            builder.call(function, [ir.IntType(32)(number) for number in numbers])
        return context.get_dummy_value()

    return types.void(), generate


@njit(nogil=True)
def wait_a_little(turn: int) -> None:
    """Wait before the next poll: spin for the first `SPINS` turns, then yield the core to others."""
    if turn < SPINS:
        _pause()
    else:
        yield_cpu()


@intrinsic
def cast_to_pointer(typing_context: Any, address: Any) -> Any:
    """Return an address as a pointer, from which `numba.carray` makes an array."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.inttoptr(arguments[0], cgutils.voidptr_t)

    return types.voidptr(address), generate


@intrinsic
def call_address(typing_context: Any, address: Any, first: Any, second: Any) -> Any:
    """Call the C function at an address, which takes two int64 and returns one."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        number = ir.IntType(64)
        kind = ir.FunctionType(number, [number, number])
        return builder.call(builder.inttoptr(arguments[0], kind.as_pointer()), arguments[1:])

    return types.int64(types.int64, types.int64, types.int64), generate
