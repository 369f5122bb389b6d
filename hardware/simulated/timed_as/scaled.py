"""Scales a device, so that the small model's operators outside of marked work cost as much as the large model's."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from typing import override

from hardware.simulated.costs.compute import Charge, Compute, Made, Roofline


def scaled(compute: Compute, ratio: float) -> Compute:
    """Return a device on which an operator takes as long as it would on tensors `ratio` times as large.

    The scaling is exact for elementwise operators and reductions, which make up outer optimizers and mixing.
    """
    assert isinstance(compute, Roofline)
    return replace(
        compute,
        flops_per_s={dtype: rate / ratio for dtype, rate in compute.flops_per_s.items()},
        memory_bytes_per_s=compute.memory_bytes_per_s / ratio,
        host_bytes_per_s=compute.host_bytes_per_s and compute.host_bytes_per_s / ratio,
        cached_bytes_per_s={size / ratio: rate / ratio for size, rate in compute.cached_bytes_per_s.items()},
        operator_byte_s={name: ratio * byte_s for name, byte_s in compute.operator_byte_s.items()},
        peak_flops_per_s={},
        kernels=None,
    )


@dataclass(frozen=True)
class Unwatched(Compute):
    """A device whose operators cost nothing, since whole steps are charged."""

    @override
    def batch_s(self, num_samples: int) -> float:
        return 0.0

    @override
    def watch(
        self, charge: Charge, read: Callable[[], None], free: Callable[[], bool], made: Made | None = None
    ) -> AbstractContextManager[object]:
        return nullcontext()

    @property
    @override
    def kernel(self) -> None:
        return None
