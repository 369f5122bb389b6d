"""The part of `Place` that runs native kernels."""

from abc import ABC, abstractmethod

import torch

from harness.core.contract.kernel_job import KernelJob
from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model
from harness.kernels.merge import merge


class PlaceKernels(ABC):
    """Runs compiled code that updates a model sample by sample, and charges its time."""

    runs_jobs: bool = False  # whether the hardware has `run_job`

    @abstractmethod
    def run(
        self, kernel: Kernel, model: Model, samples: torch.Tensor, learning_rate: float, access: Access, salt: int
    ) -> None:
        """Run a native kernel over a chunk of samples, and charge its time.

        `salt` is the start of the kernel's sequence of random numbers. `Kernel.__call__` explains the other arguments.
        """

    def run_job(self, job: KernelJob) -> int:
        """Run a kernel over all chunks of a job, and return the number of indices visited. All workers call this."""
        raise NotImplementedError(f"{type(self).__name__} has no method `run_job`")

    def merge(self, model: torch.Tensor, known: torch.Tensor, common: torch.Tensor, share: float) -> None:
        """Merge a replica into the common model natively, and charge its time; see `harness.kernels.merge`."""
        merge(model, known, common, share)
