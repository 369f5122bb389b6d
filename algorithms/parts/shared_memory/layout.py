"""Arranges a shared model's coordinates in memory. Coordinates on one cache line are contended together.

    as_given   in the problem's order
    scattered  in a random order, so that the hottest coordinates are not neighbours
    by_heat    the hottest (those that most samples touch) first: all workers contend for the fewest cache lines
    padded     each on a cache line of its own: there is no false sharing, but the model grows

With `hot_replica`, as_given moves the replicated coordinates to the front, where kernels find them without a table.
Kernels run on the rearranged model, with renumbered feature indices. Observed models are in the problem's order.
Quantized models (`algorithm.precision`) and SGLD get different random bits, since these depend on where a coordinate
lies.
"""

from dataclasses import dataclass
from functools import lru_cache
from math import gcd
from threading import Lock
from typing import Literal

import numpy as np
import torch

from harness.errors import require
from harness.kernels.base import Kernel
from harness.kernels.native import LINE_BYTES

LayoutName = Literal["as_given", "scattered", "by_heat", "padded"]
_building = Lock()  # workers that are threads must get the one cached layout


@dataclass(frozen=True, eq=False)
class Layout:
    """The memory layout of a shared model, with the kernel that updates a model in this layout.

    Args:
        kernel: the kernel that updates the rearranged model.
        places: the offset of each parameter in memory, int64, shape (parameters,); None for the problem's order.
    """

    kernel: Kernel
    places: torch.Tensor | None = None

    def lay(self, weights: torch.Tensor) -> torch.Tensor:
        """Return the weights in this memory layout, with zeros as padding."""
        if self.places is None:
            return weights
        laid = weights.new_zeros(self.kernel.num_coordinates * self.kernel.block)
        laid[self.places] = weights
        return laid

    def restore(self, laid: torch.Tensor) -> torch.Tensor:
        """Return the model in the problem's order, shape (parameters,)."""
        return laid if self.places is None else laid[self.places]


def laid_out(kernel: Kernel, layout: str, number_bytes: int, seed: int, num_hot: int = 0) -> Layout:
    """Return the layout of a kernel's model. All workers that ask for the same layout get the same object.

    Args:
        kernel: a kernel that can be renumbered (`Kernel.row_data`).
        number_bytes: the size in bytes of one stored parameter.
        num_hot: the number of hottest coordinates that as_given moves to the front.
    """
    if layout == "as_given" and not num_hot:
        return Layout(kernel)
    with _building:
        return _build_layout(kernel, layout, number_bytes, seed, num_hot)


def parameters_of(kernel: Kernel, coordinates: torch.Tensor) -> torch.Tensor:
    """Return the indices of the parameters that belong to these coordinates, int64, shape (coordinates * block,)."""
    return (coordinates.unsqueeze(1) * kernel.block + torch.arange(kernel.block)).view(-1)


def find_hot_coordinates(kernel: Kernel, count: int) -> torch.Tensor:
    """Return the coordinates that most samples touch, int64, shape (min(count, coordinates),)."""
    counts = torch.bincount(kernel.indices, minlength=kernel.num_coordinates)
    return counts.argsort(descending=True, stable=True)[:count]


@lru_cache(maxsize=1)
def _build_layout(kernel: Kernel, layout: str, number_bytes: int, seed: int, num_hot: int) -> Layout:
    coordinates = kernel.num_coordinates
    size = coordinates
    if layout == "padded":
        # the distance between coordinates that begin a cache line
        stride = LINE_BYTES // gcd(LINE_BYTES, kernel.block * number_bytes)
        places = np.arange(coordinates) * stride
        size = coordinates * stride
        rule = "must not be padded where that takes 2^31 coordinates or more"
        require(size < 2**31, "algorithm.layout", rule, layout)
    elif layout == "by_heat":
        places = find_hot_coordinates(kernel, coordinates).argsort().numpy()  # inverts the order
    elif layout == "as_given":
        order = find_hot_coordinates(kernel, coordinates)
        places = torch.cat([order[:num_hot], order[num_hot:].sort().values]).argsort().numpy()
    else:
        places = np.random.default_rng(seed).permutation(coordinates)
    moved = torch.from_numpy(places)  # (coordinates,)
    return Layout(kernel.renumbered(moved, size), parameters_of(kernel, moved))
