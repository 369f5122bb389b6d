"""The cost of the native kernels that loop over single samples on a core."""

from dataclasses import dataclass

from harness.kernels.base import Kernel


@dataclass(frozen=True)
class KernelCost:
    """The seconds of a native kernel on one core, with rows from memory and the model in the core's caches."""

    sample_s: float  # for each sample
    nonzero_s: float  # for each nonzero of a sample

    def of(self, kernel: Kernel) -> KernelCost:
        """Return the cost per sample and per coordinate of a kernel other than per-sample SGD."""
        sample_s = self.sample_s + kernel.relative_sample_cost * self.nonzero_s
        return KernelCost(sample_s, self.nonzero_s * kernel.block * kernel.relative_cost)
