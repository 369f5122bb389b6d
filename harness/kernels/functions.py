"""The three functions that each kind of kernel defines.

A kernel is data (rows, labels, ...) and an update in two steps, so that the simulator can let time pass between them:

    read      computes from the current model all that the gradient needs: one number, the slope (more go into
              `Step.scratch`)
    write     adds the resulting changes to the model, which may have changed since
    prefetch  prefetches the rows of a sample that will be visited soon; it has no effect on results

Here they are only stubs. With `define`, each kind of kernel registers its implementations as overloads, among which
numba chooses by the class of `Kernel.native()`. That NamedTuple is the argument `kernel`, and `weights` is the model.
"""

from typing import Any

import numpy as np
from numba import types
from numba.extending import overload

from harness.kernels.native import INLINE, prefetch
from harness.kernels.numbers import Step


def read(kernel: Any, weights: Any, sample: int, step: Step) -> float:
    """Return what the gradient of a sample needs of the model, as one number, without changing the model."""
    raise NotImplementedError


def write(kernel: Any, weights: Any, sample: int, slope: float, step: Step, salt: int) -> None:
    """Add a sample's update to the model.

    Args:
        slope: the result of `read`.
        salt: uint64, which selects the random numbers of this update.
    """
    raise NotImplementedError


def prefetch_sample(kernel: Any, weights: Any, sample: int) -> None:
    """Prefetch a sample's data, without waiting for it."""
    raise NotImplementedError


def prefetch_data(kernel: Any, sample: int) -> None:
    """Prefetch the data with which `prefetch_sample` will later find a sample's row."""
    raise NotImplementedError


@overload(prefetch_data, jit_options=INLINE)
def _prefetch_data(kernel, sample):
    """Return the method `prefetch_data` of the kernel's NamedTuple if it has one, and else the default below."""
    return getattr(kernel.instance_class, "prefetch_data", _prefetch_row_start)


def _prefetch_row_start(kernel, sample):
    prefetch(kernel.indptr, np.uint64(np.uint32(sample)))


def define(native: type, ask: Any, slope: Any, update: Any, ask_hot: Any = None) -> None:
    """Compile these functions for kernels whose `native()` is of the class `native`.

    Args:
        ask: the implementation of `prefetch_sample`.
        slope: the implementation of `read`.
        update: the implementation of `write`.
        ask_hot: replaces `ask` for a `Hot` model (numbers.py), which is no array that `ask` could index.
    """

    # Numba calls each overload while it compiles, with the types of the arguments in place of their values. The
    # overload returns an implementation, or None to make numba try those of other kinds of kernel.
    def offer(kernel_type: Any, implementation: Any) -> Any:
        is_this_kind = isinstance(kernel_type, types.NamedTuple) and kernel_type.instance_class is native
        return implementation if is_this_kind else None

    def offer_prefetch(kernel, weights, sample):
        is_plain_array = isinstance(weights, types.Array)
        return offer(kernel, ask if ask_hot is None or is_plain_array else ask_hot)

    overload(prefetch_sample, jit_options=INLINE)(offer_prefetch)
    overload(read, jit_options=INLINE)(lambda kernel, weights, sample, step: offer(kernel, slope))
    overload(write, jit_options=INLINE)(lambda kernel, weights, sample, slope, step, salt: offer(kernel, update))
