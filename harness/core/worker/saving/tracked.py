"""The objects that one rank saves in checkpoints. `state.py` decides when, and `resumption.py` restores them."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from harness.core.checkpoints.named import NamedState
from harness.core.checkpoints.observed import Snapshot
from harness.core.checkpoints.rates import rates_in
from harness.core.checkpoints.saving import ModelSaver
from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.core.worker.observing.observer import NO_PARAMETERS, Observer
from harness.core.worker.saving.counting import Counting
from harness.core.worker.saving.file_time import FileTime
from harness.core.worker.saving.names import MODELS, PARTS
from harness.core.worker.saving.resumption import Resumption, describe_layout
from harness.environment.torch_private import _disable_current_modes
from harness.errors import Diverged
from harness.state.part_states import PartStates
from harness.state.stateful import plain, state_of


class Tracked:
    """The objects that one rank tracks for checkpoints. They are added before the first interval, and never removed.

    Attributes:
        objects: the objects that the algorithm tracks, by name.
        streams: the tracked objects that are random streams.
        runtime: the objects that the harness tracks itself, and restores before the first interval.
        step_samples: the number of samples in an optimizer step.
        counting: the rank's counts for the summary.
    """

    def __init__(self, place: Place, program: Program, observer: Observer) -> None:
        self._place = place
        self._program = program
        self._observer = observer
        attempt = program.attempt
        self._folder = attempt.folder
        self._file_time = FileTime(place, attempt.settings.bytes_per_s)
        self._resumption: Resumption | None = None
        if attempt.folder is not None and attempt.start is not None:
            self._resumption = Resumption(place, program, attempt.folder, attempt.start, self._file_time)
        self._num_ranks = place.num_workers - program.data.servers()
        workers = program.workers(place.num_workers)
        batches = program.preflight.batches_of_update(workers, program.algorithm.synchronous)
        self.step_samples = program.algorithm.count_batch_samples(program.problem) * batches
        self.counting = Counting(place, program, observer.sent.read_served_bytes, observer.curves.list_sums)

        self.objects: dict[str, Any] = {}
        self.streams: dict[str, Any] = {}
        self.runtime: dict[str, Any] = {}
        self._named: NamedState | None = None  # the model and its optimizer, once `add_model` has been called
        self._rates: dict[str, dict[str, float]] = {}  # the learning rates of each object before its first step

    def add(self, name: str, value: Any) -> None:
        """Track an object, and restore it if the run resumes."""
        self.objects[name] = value
        with self.uncharged(), suppress(Exception):  # a user's object may have no state before its first step
            self._rates[name] = rates_in(state_of(value))
        if self._resumption is not None:
            self._resumption.restore_object(name, value, self._rates.get(name))

    def add_model(self, named: Callable[[], NamedState], earlier: Mapping[str, Any]) -> None:
        """Track the model and its optimizer, and restore them if the run resumes; see `State.track_model`."""
        with self.uncharged():
            self._named = named()
        if self._resumption is not None:
            self._resumption.restore_model(self._named, earlier, self.runtime)

    def add_parts(self, parts: Mapping[str, Any]) -> None:
        """Track the rank's copies of the loss and of the algorithm's user-written parts, keyed by their settings."""
        if parts:
            with _disable_current_modes():
                self.runtime[PARTS] = PartStates(parts, self._place.device)

    def has_saved(self, name: str) -> bool:
        """Return whether the checkpoint has an unrestored object of this name. It is always True in another layout."""
        return self._resumption is not None and self._resumption.has_saved(name)

    def restore_runtime(self) -> float:
        """Restore the harness's own state, and return the epochs before the next step; see `Resumption`.

        Raises:
            UserError: if the checkpoint has state that the algorithm does not track.
        """
        assert self._resumption is not None
        epochs = self._resumption.restore_runtime(self.runtime, has_named_model=self._named is not None)
        self.counting.resume()
        return epochs

    def save(self, number: int, epochs: float, barrier: Callable[[], None]) -> None:
        """Write this rank's part of a checkpoint. All ranks call it, and it returns when all have written.

        Each rank writes its own file, and offers the pieces of the model that it holds. Rank 0 then assigns each piece
        to a rank, and the ranks write their pieces. Barriers separate these three steps.

        Raises:
            Diverged: on rank 0, if the weights are not finite.
        """
        assert self._folder is not None
        folder = self._folder.of(number)
        rank = self._place.rank
        with self.uncharged():
            state = self._collect_state(epochs)
            size_bytes = self._folder.write(number, rank, state)
            self.counting.write(folder)
            self._offer_model(folder, state["tracked"])
            del state
        barrier()
        if rank == 0:
            with self.uncharged():
                self._saver.assign(folder)
            if not all(note["has_finite_weights"] for note in self._saver.notes):
                samples = self._place.add("samples", 0)
                raise Diverged(f"the model is nan or infinite after {samples} samples: lower algorithm.learning_rate")
        barrier()
        with self.uncharged():
            size_bytes += self._saver.write(folder)
        self._file_time.charge(size_bytes, self._program.attempt.settings.save_s)
        barrier()

    def finish(self, number: int) -> dict[str, Any]:
        """On rank 0, write the index files of a checkpoint, and return some fields for its `Checkpoint`."""
        assert self._folder is not None
        with self.uncharged():
            self._saver.finish(self._folder.of(number))
        notes = self._saver.notes  # what each rank has reported with its offer
        part_states: dict[str, bool] = {}  # for each changed attribute of users' parts, whether all ranks have saved it
        for note in notes:
            for name, is_saved in note["part_states"].items():
                part_states[name] = is_saved and part_states.get(name, True)
        return {
            "part_states": part_states,
            "layout": describe_layout(self._place, self._program),
            "step_samples": self.step_samples,
            "unmovable": tuple(dict.fromkeys(name for note in notes for name in note["unmovable"])),
            "is_finite": all(note["is_finite"] for note in notes),
        }

    def uncharged(self) -> AbstractContextManager[None]:
        """Return a context that is timed in real runs only. Simulated runs charge for the bytes written and read."""
        return self._file_time.uncharged()

    @cached_property
    def _saver(self) -> ModelSaver:
        models = self.runtime[MODELS]
        are_replicas = self._program.algorithm.decentralised
        point = self._observer.point
        return ModelSaver(self._place.rank, self._num_ranks, models, point, self._program.seed, are_replicas)

    def _collect_state(self, epochs: float) -> dict[str, Any]:
        """Return the contents of this rank's own file."""
        return {
            "tracked": {name: plain(state_of(value), name) for name, value in self.objects.items()},
            "runtime": {name: plain(state_of(value), name) for name, value in self.runtime.items()},
            "model": self._named and plain(self._named.rest(), "optimizer"),  # None without `add_model`
            "rates": self._rates,
            "epochs": epochs,
        }

    def _offer_model(self, folder: Path, tracked: Mapping[str, Any]) -> None:
        """Tell rank 0 which parts of the model this rank can write, and which other state it has."""
        without_streams = {name: state for name, state in tracked.items() if name not in self.streams}
        parts = self.runtime[PARTS].list_changed() if PARTS in self.runtime else {}
        self._saver.offer(folder, self._named, self._snapshot(), without_streams, parts)

    def _snapshot(self) -> Snapshot | None:
        shard_size = self._observer.shard_size
        if self._named and shard_size is None:
            return None
        # If the weights are saved by name, a snapshot only serves to pool the workers' statistics.
        observed = (NO_PARAMETERS, None) if self._named else self._observer.for_checkpoint()
        if observed is None:
            return None
        buffers = self.runtime[MODELS].changed_in_first()
        return Snapshot(*observed, buffers, shard_size, self._program.problem.traits.statistics if buffers else {})
