"""Finds the tensor that each load or store of a kernel touches, and counts the bytes that go to and from memory."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf

import numpy as np
import torch

from hardware.launcher.simulated.fake import values
from hardware.launcher.simulated.timing.notes import note


@dataclass(eq=False)
class Region:
    """The storage of some of a kernel's arguments.

    Args:
        tensor: one of these arguments; None for memory of which the kernel has only been given an address.
        begin, end: the addresses of the storage.
        given_bytes: the size of the largest of these arguments.

    Attributes:
        read_bytes, written_bytes: the size of all loads, and of all stores.
        lowest, highest: the first and the last address that was touched.
    """

    tensor: torch.Tensor | None
    begin: int
    end: int
    given_bytes: int = 0
    read_bytes: int = field(default=0, init=False)
    written_bytes: int = field(default=0, init=False)
    lowest: float = field(default=inf, init=False)
    highest: float = field(default=0, init=False)

    @property
    def state(self) -> int:
        """Whether its values are true, made up or never written under `--fake`; see `fake/values.py`."""
        return values.TRUE if self.tensor is None else values.state(self.tensor)

    def moved_bytes(self, scale: float) -> float:
        """Return the bytes to and from memory for `scale` times the counted work. A byte counts once each way."""
        distinct_bytes = max(self.given_bytes, self.highest - self.lowest)  # a sample may not touch all of the tensor
        return min(scale * self.read_bytes, distinct_bytes) + min(scale * self.written_bytes, distinct_bytes)


class LaunchTraffic:
    """The memory of one launch.

    Attributes:
        regions: the storages of its arguments. The last region stands for all other memory.
        has_values: whether loads and stores happen; they do not if an argument is a large fake tensor.
        makes_pointers: whether the kernel has made pointers of integers, which may lead to any tensor.
    """

    def __init__(self, tensors: Iterable[torch.Tensor]) -> None:
        by_address: dict[int, Region] = {}
        for tensor in tensors:
            storage = tensor.untyped_storage()
            begin = storage.data_ptr()
            region = by_address.setdefault(begin, Region(tensor, begin, begin + storage.nbytes()))
            region.given_bytes = max(region.given_bytes, min(tensor.nbytes, storage.nbytes()))
        self.regions = [*by_address.values(), Region(tensor=None, begin=0, end=2**64)]
        self.makes_pointers = False
        self.has_values = all(region.state != values.UNWRITTEN for region in self.regions)

    def touch(self, addresses: np.ndarray, mask: np.ndarray, size: int, writes: bool) -> tuple[Region, np.ndarray]:
        """Count an access to elements of `size` bytes, and return its region and the part of the mask that is in it.

        Raises:
            torch.AcceleratorError: if it writes outside all tensors.
        """
        active = addresses[mask]
        elsewhere = self.regions[-1]
        if not active.size:
            return elsewhere, mask
        lowest = int(active.min())
        highest = int(active.max()) + size
        region = next(region for region in self.regions if region.begin <= lowest and highest <= region.end)
        if region is elsewhere and not self.makes_pointers:  # the access spans several arguments, or is out of bounds
            return self._touch_inside(addresses, mask, size, writes)
        region.lowest = min(region.lowest, lowest)
        region.highest = max(region.highest, highest)
        region.read_bytes += 0 if writes else active.size * size
        region.written_bytes += active.size * size if writes else 0
        return region, mask

    def _touch_inside(
        self, addresses: np.ndarray, mask: np.ndarray, size: int, writes: bool
    ) -> tuple[Region, np.ndarray]:
        """Count an access that no single storage holds. Stray addresses are masked, since they would crash the rank."""
        masks = [mask & (region.begin <= addresses) & (addresses + size <= region.end) for region in self.regions[:-1]]
        inside = np.logical_or.reduce([np.zeros_like(mask), *masks])  # their union; all False if there is no region
        if self.has_values and (inside != mask).any():
            if writes:
                raise torch.AcceleratorError(
                    "CUDA error: an illegal memory access was encountered (a Triton kernel stores outside its "
                    "tensors: check its mask)"
                )
            note("a Triton kernel loaded from outside its tensors, and got zeros where a GPU gives any values")
        touched = [self.touch(addresses, region_mask, size, writes)[0] for region_mask in masks if region_mask.any()]
        least_true_region = max(touched, key=lambda region: region.state, default=self.regions[-1])
        return least_true_region, inside

    def mark_results(self) -> None:
        """If the kernel has been given fake tensors to read, mark those that it has written as fake too."""
        is_made_up = any(region.read_bytes and region.state != values.TRUE for region in self.regions)
        for region in self.regions:
            if region.tensor is not None and region.written_bytes:
                if not self.has_values:
                    values.skipped(region.tensor)
                elif is_made_up:
                    values.mark(region.tensor, values.STAND_IN)
