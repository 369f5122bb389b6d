"""`worker.kernels`: native kernels, which make one update for each sample."""

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property, partial
from itertools import groupby
from operator import attrgetter

import numpy as np
import torch

from harness.core.contract.kernel_job import Chunk, Horizon, KernelJob, Merge
from harness.core.contract.place import Place
from harness.core.contract.rows import RowRange
from harness.core.program.program import Program
from harness.core.worker.observing.observer import Observed, Observer
from harness.core.worker.samples.chunks import Chunking, ChunkSize
from harness.core.worker.samples.index_sampler import chunk_size
from harness.core.worker.samples.sampler import Sampler
from harness.core.worker.synchronization import Synchronization
from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model
from harness.state.stateful import Stateful


class KernelRunner(Stateful):
    """Runs native kernels on one worker."""

    stateful = ("_salt",)

    def __init__(
        self,
        place: Place,
        program: Program,
        sampler: Sampler,
        synchronization: Synchronization,
        observer: Observer | None = None,
    ) -> None:
        self._observer = observer
        self._place = place
        self._sampler = sampler
        self._barrier = synchronization.barrier
        # The "salt" is the position in the kernels' sequence of random numbers, below 2**63. Each update uses one.
        self._salt = int(np.random.SeedSequence((program.seed, place.rank)).generate_state(1, np.uint64)[0]) >> 1
        self._program = program

    @property
    def chunk_size(self) -> ChunkSize:
        """The batch size to ask for if each sample is a separate update. The first and last batches are smaller."""
        program = self._program
        workers = program.workers(self._place.num_workers)
        most = program.chunk or chunk_size(program.budget_samples, workers, first_milestone=program.milestones[0])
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
        num_samples = kernel.count_samples()
        indices = self._sampler._indices
        indices.check_at_hand()  # refuses data servers
        with self._place.clock.paused():
            rows = indices.rows(kernel, num_samples)
        for batch in indices.within_epochs(self._sampler._iterate_positions(num_samples, batch_size), num_samples):
            if rows.turn(batch.epoch):  # this worker has copied its part of a new epoch, and needs the others' parts
                self._barrier()
            if batch.start < batch.stop:  # other workers may have claimed a whole epoch
                yield rows.kernel, rows.samples(batch.epoch, batch.start, batch.stop)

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

    def can_run_all(self, merge: Merge | None = None) -> bool:
        """Return whether `run_all` works: on real threads that train one model, and can take each other's chunks."""
        if not self._place.runs_jobs or self._observer is None or self._pools is None:
            return False
        if merge is not None and merge.turn is not None and len(set(self._pools)) > 1:
            return False  # replicas pass a token to merge in turn, and one that has run out of samples would keep it
        program = self._program
        is_in_lockstep = program.algorithm.synchronous and self._place.num_workers > 1
        saves_permuted_rows = program.data.order == "permuted" and program.attempt.folder is not None
        has_absences = program.timetable is not None
        return not (is_in_lockstep or program.observes_own or saves_permuted_rows or has_absences)

    def run_all(
        self,
        kernel: Kernel,
        model: Model,
        chunks: Iterator[Chunk],
        access: Access,
        observed: Observed,
        merge: Merge | None = None,
    ) -> None:
        """Run a kernel on all chunks and observe the model, with no Python on the clock. All workers call this.

        Call it only if `can_run_all`, and inside a loop over `worker.state.intervals()` or `worker.sampler.epochs`.

        Args:
            chunks: a generator over this worker's batches. It runs ahead of the training and off the clock. If workers
                share one order of samples (a "pool"), only the first one's generator is used, for all of them.
            observed: the model of `worker.observe`.
            merge: how this worker's replica is merged; None if it has none.
        """
        assert self._pools is not None
        queue = self._pools[self._place.rank]  # workers of the same pool may take each other's chunks
        observe = partial(self._observe_for_all, observed)
        job = KernelJob(kernel, model, access, self._salt, chunks, queue, merge, observe, self._find_horizon)
        self._salt = (self._salt + self._place.run_job(job)) % 2**63

    def group_batches(self, kernel: Kernel, batch_size: int) -> Iterator[tuple[Kernel, Iterator[torch.Tensor]]]:
        """Yield groups of `batches` for `run_all`: one between two checkpoints, or one per epoch of permuted rows."""
        num_samples = kernel.count_samples()
        indices = self._sampler._indices
        indices.check_at_hand()
        with self._place.clock.paused():
            rows = indices.rows(kernel, num_samples)

        def read_batches(batches: Iterable[RowRange]) -> Iterator[torch.Tensor]:
            for batch in batches:
                if batch.start < batch.stop:
                    yield rows.samples(batch.epoch, batch.start, batch.stop)

        def read_epoch(epochs: Iterator[tuple[int, Iterator[RowRange]]]) -> Iterator[torch.Tensor]:
            _, batches = next(epochs)  # in a generator, so that no batch is claimed before the caller reads the group
            yield from read_batches(batches)

        for _ in self._sampler._state.intervals():
            batches = indices.within_epochs(self._sampler._iterate_positions(num_samples, batch_size), num_samples)
            if self._program.data.order != "permuted":
                yield rows.kernel, read_batches(batches)
                continue
            epochs = groupby(batches, attrgetter("epoch"))
            for epoch in range(indices.shares.count_epochs(num_samples)):
                self._barrier()  # a paused worker slows the run's clock, so let all pauses end before the timed copy
                rows.turn(epoch)  # copy this worker's part of the rows into the epoch's order
                self._barrier()  # wait for the other workers' parts
                yield rows.kernel, read_epoch(epochs)

    def timing_only_kernels(self) -> AbstractContextManager[None]:
        """Return a context in which only `run_all` is timed. With checkpoints or copies of rows, all work is timed."""
        has_other_work = self._program.attempt.folder is not None or self._program.data.order == "permuted"
        return nullcontext() if has_other_work else self._place.clock.paused()

    @cached_property
    def _pools(self) -> list[int] | None:
        """For each worker, the pool from which it claims samples; None if a pool's workers differ in their order."""
        return self._sampler._indices.list_pools()

    def _observe_for_all(self, observed: Observed, samples: int, updates: int, in_flight: int) -> None:
        """Observe the model for all workers of `run_all`. They are stopped, so the samples `in_flight` are exact."""
        assert self._observer is not None
        self._program.in_flight.exact = in_flight
        try:
            self._observer.observe(observed, samples, updates, None)
        finally:
            self._program.in_flight.exact = None

    def _find_horizon(self) -> Horizon:
        assert self._observer is not None
        snapshot_samples = self._observer.count_samples_to_snapshot()
        interval_samples, interval_s = self._sampler._state._find_interval_left()
        return Horizon(snapshot_samples, interval_samples, interval_s)
