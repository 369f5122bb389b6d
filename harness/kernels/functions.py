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
    """Prefetch what `prefetch_sample` will read: where the row begins, unless `kernel` has a method of this name."""
    raise NotImplementedError


@overload(prefetch_data, jit_options=INLINE)
def _prefetch_data(kernel, sample):
    return getattr(kernel.instance_class, "prefetch_data", _prefetch_row_start)


def _prefetch_row_start(kernel, sample):
    prefetch(kernel.indptr, np.uint64(np.uint32(sample)))


def define(native: type, ask: Any, slope: Any, update: Any, ask_hot: Any = None) -> None:
    """Compile these functions for kernels whose `native()` is of the class `native`.

    Args:
        ask: the implementation of `prefetch_sample`.
        slope: the implementation of `read`.
        update: the implementation of `write`.
        ask_hot: the implementation of `prefetch_sample` for a `Hot` model, if `ask` does not work for its addresses.
    """

    # Numba skips an overload that returns None, and so finds the function of the kernel's own class.
    def chosen(kernel: Any, function: Any) -> Any:  # `kernel` is numba's type of that argument, and not its value
        return function if isinstance(kernel, types.NamedTuple) and kernel.instance_class is native else None

    def asked(weights: Any) -> Any:  # returns the implementation of `prefetch_sample` for this kind of model
        return ask if ask_hot is None or isinstance(weights, types.Array) else ask_hot

    overload(prefetch_sample, jit_options=INLINE)(lambda kernel, weights, sample: chosen(kernel, asked(weights)))
    overload(read, jit_options=INLINE)(lambda kernel, weights, sample, step: chosen(kernel, slope))
    overload(write, jit_options=INLINE)(lambda kernel, weights, sample, slope, step, salt: chosen(kernel, update))
