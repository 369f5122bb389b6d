"""`worker.kernels`: native kernels, which make one update for each sample."""

from collections.abc import Iterator

import numpy as np
import torch

from harness.core.contract.place import Place
from harness.core.worker.chunks import Chunking, ChunkSize
from harness.core.worker.index_sampler import chunk_size
from harness.core.worker.program import Program
from harness.core.worker.sampler import Sampler
from harness.core.worker.synchronization import Synchronization
from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model
from harness.state.stateful import Stateful


class Kernels(Stateful):
    """Runs native kernels on one worker."""

    stateful = ("_salt",)

    def __init__(self, place: Place, program: Program, sampler: Sampler, synchronization: Synchronization) -> None:
        self._place = place
        self._sampler = sampler
        self._barrier = synchronization.barrier
        self._salt = int(np.random.SeedSequence((program.seed, place.rank)).generate_state(1, np.uint64)[0]) >> 1
        self._program = program

    @property
    def chunk_size(self) -> ChunkSize:
        """The batch size to ask for if each sample is a separate update. The first and last batches are smaller."""
        program = self._program
        workers = program.workers(self._place.num_workers)
        most = program.chunk or chunk_size(program.budget_samples, workers, program.milestones[0])
        schedule = program.algorithm.known_settings.schedule
        num_samples = program.problem.num_samples
        rule = Chunking(num_samples, program.budget_samples, workers, program.chunk_growth, program.milestones[0])
        return ChunkSize(most if schedule is None else schedule.chunk_size(most, num_samples), rule)

    def batches(self, kernel: Kernel, batch_size: int) -> Iterator[tuple[Kernel, torch.Tensor]]:
        """Yield batches as `worker.batches` does, with a kernel over the rows where the data policy has put them.

        Yields:
            the kernel to run, and int32 indices of its samples, shape (<= batch_size,). No batch crosses the end of an
            epoch.
        """
        num_samples = len(kernel.indptr) - 1
        indices = self._sampler._indices
        indices.check_at_hand()
        with self._place.clock.paused():
            rows = indices.rows(kernel, num_samples)
        for epoch, start, stop in indices.within_epochs(self._sampler._positions(num_samples, batch_size), num_samples):
            if rows.turn(epoch):
                self._barrier()
            if start < stop:  # other workers may have claimed a whole epoch
                yield rows.kernel, rows.samples(epoch, start, stop)

    def run(
        self,
        kernel: Kernel,
        model: Model,
        samples: torch.Tensor,
        learning_rate: float,
        access: Access | None = None,
    ) -> None:
        """Run a native kernel on a chunk of samples: one call if real, one event per read and write if simulated.

        Args:
            model: the model, which may be private, shared or split.
            samples: int32 indices, shape (n,).
            access: how updates reach a shared model; lock-free by default. All workers must pass the same value.
        """
        self._program.in_flight.begin(self._place.rank, len(samples))
        self._place.run(kernel, model, samples, learning_rate, access or Access(), self._salt)
        self._salt = (self._salt + len(samples)) % 2**63
