"""`worker.sampler`: the progress through the budget, and alternatives to `worker.batches`."""

from collections.abc import Iterator, Sequence
from functools import partial

import torch

from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.core.worker.observing.model_watch import ModelWatch
from harness.core.worker.samples.chunks import ChunkSize
from harness.core.worker.samples.index_sampler import IndexSampler
from harness.core.worker.samples.lockstep import Lockstep
from harness.core.worker.samples.reader import WorkerReader
from harness.core.worker.samples.size_weights import weigh_gradients
from harness.core.worker.samples.stream_share import open_share, report_sketches
from harness.core.worker.saving.names import ORDER, STREAM_SHARE
from harness.core.worker.saving.state import State
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.batch import Samples, move_to_device
from harness.sampling.order import Order
from harness.sampling.streaming import DataServerClient, Streamed, serve


class Sampler:
    """Draws the samples of one worker.

    Args:
        indices: chooses the samples; by default for a worker that is always present.
        reader: reads their rows; by default a `WorkerReader`.

    Attributes:
        budget: the number of samples that all workers process together.
        step_samples: the number of samples in one optimizer step; see `Preflight.batches_of_update`.
        total_epochs: the number of epochs in the whole run.
        elapsed_epochs: the epochs that all workers had sampled before the latest batch; equal on workers in lockstep.
        epoch: the epoch of the latest batch, from 0.
        position: the offset, within its epoch, of the latest batch that `epochs` has yielded.
    """

    def __init__(
        self,
        place: Place,
        program: Program,
        state: State,
        watch: ModelWatch,
        indices: IndexSampler | None = None,
        reader: WorkerReader | None = None,
    ) -> None:
        self._place = place
        self._program = program
        self._state = state
        self._watch = watch
        self._indices = indices or IndexSampler(place, program)
        self._reader = reader or WorkerReader(place, program, self._indices)
        num_workers = program.workers(place.num_workers)
        synchronous = program.algorithm.synchronous
        self.budget = program.budget_samples
        self.total_epochs = program.budget_samples / program.problem.num_samples
        self._batch_size = program.algorithm.count_batch_samples(program.problem)
        self.step_samples = self._batch_size * program.preflight.batches_of_update(num_workers, synchronous)
        # This function says whether an interval of `worker.state` ends before the next batch, as for a checkpoint.
        self._is_due = state._is_due_for_all if synchronous else lambda epochs: state.is_due()

        self.elapsed_epochs = 0.0
        self.epoch = 0
        self.position = 0
        self._awaits_replica = program.preflight.replica_size > 1  # whether `claim_together` has yet to be called

        # Checkpoints save a worker's position in the order of the samples, and in its share of a stream.
        is_worker = place.rank < num_workers
        if is_worker:
            state._runtime[ORDER] = self._indices
        if is_worker and program.division is not None:
            state._runtime[STREAM_SHARE] = open_share(place, program)
        if is_worker or program.data.servers():
            self._indices.order(program.problem.num_samples)  # draw the order before the clock starts
        self._stream: DataServerClient | None = None  # the connection to this worker's data server
        if is_worker and isinstance(program.data, Streamed):
            self._stream = DataServerClient(program.data, place.all_ranks())

    def epochs(self, problem: Problem, batch_size: int) -> Iterator[tuple[int, Iterator[torch.Tensor]]]:
        """Yield this worker's batches as `worker.batches` does, grouped by epoch: no batch reaches into the next epoch.

        Use it for asynchronous algorithms that do something between epochs. Every worker goes through all epochs, even
        if the others were faster and claimed all batches of one. Checkpoints are saved between epochs.

        Yields:
            the epoch, from 0, and an iterator over this worker's batches in it, which must be exhausted.

        Raises:
            UserError: if the data policy moves rows, or has data servers.
        """
        self._indices.check_unmoved()
        self._indices.check_at_hand()
        order = self._indices.order(problem.num_samples)

        def iterate_epoch(epoch: int) -> Iterator[torch.Tensor]:
            for span in self._indices.of_epoch(epoch, problem.num_samples, batch_size):
                self.elapsed_epochs = epoch + span.offset / problem.num_samples
                self.epoch = epoch
                self.position = span.offset
                yield self._make_batch(order, problem.num_samples, batch_size, span.position, span.size)

        is_due = partial(self._state._is_due_for_all, step_samples=problem.num_samples)
        for _ in self._state._intervals_of_batches():
            for epoch in self._indices.epochs(problem.num_samples, is_due):
                yield epoch, self._watch.around(iterate_epoch(epoch))

    def batches_of(self, samples: torch.Tensor, batch_size: int) -> Iterator[torch.Tensor]:
        """Cut samples that the algorithm has chosen itself into batches, ignoring the budget and the data policy.

        Yields:
            slices of `samples`, shape (<= batch_size,).

        Raises:
            UserError: if each worker has samples of its own, or gets its rows from a data server.
        """
        self._indices.check_at_hand()
        self._indices.check_everywhere()
        self._state._start.end_setup()  # the first batch starts the clock
        device = self._place.device
        is_on_host = samples.device.type == "cpu"
        batches = move_to_device(samples, device).split(batch_size)
        for number, batch in enumerate(self._watch.around(iter(batches))):
            if is_on_host:
                host_samples = None if device.type == "cpu" else samples[number * batch_size :]  # from this batch on
                self._reader.note_chosen(batch, host_samples)
            self._place.dealt(len(batch))
            yield batch

    def claim_together(self, ranks: Sequence[int], batches: int) -> None:
        """Declare that these workers form one replica, so that they step together even in an asynchronous algorithm.

        Args:
            ranks: consecutive ranks, all of which call this before their first batch.
            batches: the number of different batches in one step of the replica, as declared in `Preflight.axes`.
        """
        self._indices.keep_in_lockstep(Lockstep(ranks, batches, self._place.device))
        self._awaits_replica = False

    def _weigh(self, problem: Problem) -> Problem:
        """Return the problem that this worker trains on. With `data.weights=size`, its gradients are weighted."""
        shares = self._indices.shares
        if not shares.policy.weighs_by_size or shares.parts is None or shares.num_workers == 1:
            return problem
        batch_size = self._batch_size
        return weigh_gradients(problem, lambda: self._indices.find_size_weight(self.elapsed_epochs, batch_size))

    def _batches(self, problem: Problem, batch_size: int) -> Iterator[Samples]:
        """Yield the batches of `Worker.batches`: indices of samples, or the rows that a data server sends."""
        self._indices.check_unmoved()
        if self._awaits_replica:
            fix = "call self.replica(worker, problem) in `train`, or set algorithm/inner=none"
            raise UserError(f"algorithm/inner would be ignored, since the algorithm builds no replica: {fix}")
        order = self._indices.order(problem.num_samples)
        if self._stream is None:
            for position, size in self._iterate_positions(problem.num_samples, batch_size):
                yield self._make_batch(order, problem.num_samples, batch_size, position, size)
            return
        for _ in self._state._intervals_of_batches():  # here the rows come from a data server
            positions = self._indices.positions(problem.num_samples, batch_size, self._is_due)
            for elapsed, batch in self._stream.batches(problem, order, positions):
                self._begin_batch(elapsed, len(batch))
                yield batch

    def _make_batch(self, order: Order, num_samples: int, batch_size: int, position: int, size: int) -> torch.Tensor:
        """Return the `size` samples at a position of the order. The reader learns of them, and of the next batches."""
        samples = order.rows(position, position + size)
        if self._reader.is_on:
            self._reader.note(samples, position, self._indices.following(num_samples, batch_size, position, size))
        return samples

    def _serve(self, problem: Problem, num_workers: int, seed: int) -> None:
        """Send rows to the workers, as a data server."""
        policy = self._program.data
        assert isinstance(policy, Streamed)
        serve(policy, self._place.all_ranks(), problem, self._indices.order(problem.num_samples), num_workers, seed)

    def _finish_stream(self) -> int:
        """Record what the worker has read of an iterable dataset. Return its length or its share's; 0 if unknown."""
        stream = self._program.problem.training_stream
        if stream is None:
            return 0
        share = stream if self._program.division is None else stream.shares.pop(self._place.rank, None)
        if share is None:
            return 0
        report_sketches(self._place, share.sketches)
        return share.pass_samples or 0

    def _close(self) -> None:
        self._reader.close()
        if self._stream is not None:
            self._stream.close()

    def _iterate_positions(self, num_samples: int, batch_size: int) -> Iterator[tuple[int, int]]:
        """Yield the position and the size of each batch, or of each piece of a chunk, through all intervals."""
        has_pieces = isinstance(batch_size, ChunkSize)
        for _ in self._state._intervals_of_batches():
            for span in self._indices.positions(num_samples, batch_size, self._is_due):
                self._begin_batch(span.elapsed_epochs, span.size)
                if has_pieces:
                    yield from self._indices.cut_pieces(batch_size, span.position, span.size)
                else:
                    yield span.position, span.size

    def _begin_batch(self, elapsed_epochs: float, size: int) -> None:
        self.elapsed_epochs = elapsed_epochs
        self.epoch = int(elapsed_epochs)
        self._place.dealt(size)
