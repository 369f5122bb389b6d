"""The objects that one rank saves in checkpoints and restores from them. `state.py` decides when.

If the layout is unchanged, each rank restores its own file. In another layout, a rank takes the position in the data
from rank 0's file and each buffer from the lowest rank that had changed it, and reseeds its random generators.
"""

import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from functools import cached_property
from typing import Any

import torch

from harness.core.checkpoints.chunks import Reader
from harness.core.checkpoints.named import MODEL, NamedState
from harness.core.checkpoints.observed import Snapshot
from harness.core.checkpoints.rates import rates_in, rescale_
from harness.core.checkpoints.saving import TRAINING, ModelSaver
from harness.core.contract.place import Place
from harness.core.measuring.measures import LOST_STATE, Conclusion
from harness.core.program.program import Program
from harness.core.worker.observing.observer import Observer
from harness.core.worker.saving.counting import Counting
from harness.environment.torch_private import _disable_current_modes
from harness.errors import Diverged, UserError
from harness.state.contents import plain_name
from harness.state.part_states import PartStates
from harness.state.random_streams import GeneratorStates, seed_generators
from harness.state.stateful import load_, plain, state_of

# These are the names that objects had in earlier checkpoints of local SGD and of pipelines.
EARLIER_NAMES = {"optimizer": "inner", "shards": "stages"}
MODELS = "the models' buffers"
OWN_GENERATOR = "worker.generator"
GENERATORS = "the global generators"
PARTS = "the algorithm's parts"


class Tracked:
    """The objects that one rank tracks for checkpoints.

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
        self._folder = program.attempt.folder
        self._start = program.attempt.start
        self._num_ranks = place.num_workers - program.data.servers()
        workers = program.workers(place.num_workers)
        batches = program.preflight.batches_of_update(workers, program.algorithm.synchronous)
        self.step_samples = program.algorithm.count_batch_samples(program.problem) * batches
        self.objects: dict[str, Any] = {}
        self.streams: dict[str, Any] = {}
        self.runtime: dict[str, Any] = {}
        self._named: NamedState | None = None
        self.counting = Counting(place, program)
        self._rates: dict[str, dict[str, float]] = {}  # the learning rates of each object before its first step

    def add(self, name: str, value: Any) -> None:
        """Track an object, and restore it if the run resumes."""
        self.objects[name] = value
        with self.uncharged(), suppress(Exception):  # a user's object may have no state before its first step
            self._rates[name] = rates_in(state_of(value))
        if self._start is not None and not self._is_moved:
            self._restore("tracked", name, value)

    def add_model(self, named: Callable[[], NamedState], earlier: Mapping[str, Any]) -> None:
        """Track the model and its optimizer, and restore them if the run resumes; see `State.track_model`."""
        with self.uncharged():
            self._named = named()
        if self._start is None:
            return
        if self._start.format == 1:
            for name, value in earlier.items():
                self._restore("tracked", name, value)
            return
        rest = self._saved["model"]
        reader = self._reader
        contents = self.runtime[MODELS].contents
        with self._fitting("the model"):
            if other := {*reader.index["trainable"]} ^ {plain_name(slot.name) for slot in contents.layout}:
                raise ValueError(f"only one of the two models trains {min(other)}")
            self._named.load_(reader, TRAINING if any(reader.under(TRAINING)) else MODEL, rest, self._is_moved)
        self._spend(reader.size_bytes)

    def add_parts(self, parts: Mapping[str, Any]) -> None:
        """Track the rank's copies of users' parts, by setting."""
        if parts:
            with _disable_current_modes():
                self.runtime[PARTS] = PartStates(parts)

    def has_saved(self, name: str) -> bool:
        """Return whether the checkpoint has an unrestored object of this name. It is always True in another layout."""
        return self._is_moved or name in self._saved["tracked"]

    def restore_runtime(self) -> float:
        """Restore the harness's own state, and return the epochs before the next step.

        Raises:
            UserError: if the checkpoint has state that the algorithm does not track.
        """
        assert self._folder is not None
        if self._is_moved:
            self._take_over()
        if PARTS in self.runtime and self._place.rank == 0:
            self._warn_about_lost_state()
        for name, value in self.runtime.items():
            is_needed = not self._is_moved and name != PARTS  # the checkpoint's run may have had no user's part
            if is_needed or name in self._saved["runtime"]:
                self._restore("runtime", name, value)
        for name in () if self._is_moved else self._saved["tracked"]:
            raise UserError(f"the checkpoint in {self._folder.run} has {name}, which the algorithm does not track")
        vars(self).pop("_reader", None)
        self.counting.resume()
        return self._saved["epochs"]

    def save(self, number: int, epochs: float, barrier: Callable[[], None]) -> None:
        """Write this rank's part of a checkpoint. All ranks call it, and it returns when all have written.

        Raises:
            Diverged: on rank 0, if the weights are not finite.
        """
        assert self._folder is not None
        folder = self._folder.of(number)
        rank = self._place.rank
        with self.uncharged():
            sections = {"tracked": self.objects, "runtime": self.runtime}
            state: dict[str, Any] = {
                key: {name: plain(state_of(each[name]), name) for name in each} for key, each in sections.items()
            }
            state |= {"model": self._named and plain(self._named.rest(), "optimizer"), "rates": self._rates}
            own = {name: each for name, each in state["tracked"].items() if name not in self.streams}
            size = self._folder.write(number, rank, {**state, "epochs": epochs})
            self.counting.write(folder)
            parts = self.runtime[PARTS].list_changed() if PARTS in self.runtime else {}
            self._saver.offer(folder, self._named, None if self._named else self._snapshot(), own, parts)
            del state, own
        barrier()
        if rank == 0:
            with self.uncharged():
                self._saver.assign(folder)
            if not all(note["has_finite_weights"] for note in self._saver.notes):
                samples = self._place.add("samples", 0)
                raise Diverged(f"the model is nan or infinite after {samples} samples: lower algorithm.learning_rate")
        barrier()
        with self.uncharged():
            size += self._saver.write(folder)
        self._spend(size, self._program.attempt.settings.save_s)
        barrier()

    def finish(self, number: int) -> dict[str, Any]:
        """On rank 0, write the index files of a checkpoint, and return some fields for its `Checkpoint`."""
        assert self._folder is not None
        with self.uncharged():
            self._saver.finish(self._folder.of(number))
        notes = self._saver.notes
        part_states: dict[str, bool] = {}
        for note in notes:
            for name, is_saved in note["part_states"].items():
                part_states[name] = is_saved and part_states.get(name, True)
        return {
            "part_states": part_states,
            "layout": self._layout,
            "step_samples": self.step_samples,
            "unmovable": (*dict.fromkeys(name for note in notes for name in note["unmovable"]),),
            "is_finite": all(note["is_finite"] for note in notes),
        }

    @contextmanager
    def uncharged(self) -> Iterator[None]:
        """Run a block that only real runs time. Simulated runs charge for the bytes written and read instead."""
        clock = self._place.clock
        with clock.paused() if clock.kind == "virtual" else nullcontext(), _disable_current_modes():
            yield

    @property
    def _layout(self) -> str:
        return f"{self._program.layout(self._place.num_workers)} on {self._place.device.type}"

    @cached_property
    def _is_moved(self) -> bool:
        if self._start is None or self._start.layout is None:
            return False
        return not self._start.has_layout(self._program.layout(self._place.num_workers), self._place.device.type)

    @cached_property
    def _saver(self) -> ModelSaver:
        models = self.runtime[MODELS]
        are_replicas = self._program.algorithm.decentralised
        return ModelSaver(
            self._place.rank, self._num_ranks, models, self._observer.point, self._program.seed, are_replicas
        )

    @cached_property
    def _saved(self) -> dict[str, Any]:
        """The part of the rank's own file that is not restored yet."""
        if self._is_moved and self._start is not None and self._start.unmovable:
            had = f"has {self._start.unmovable[0]} of each rank, and was saved by {self._start.layout}"
            raise UserError(f"the checkpoint {had}, which {self._layout} cannot take over: resume as it was saved")
        return self._read(0 if self._is_moved else self._place.rank)

    @cached_property
    def _reader(self) -> Reader:
        assert self._folder is not None and self._start is not None
        with self.uncharged():
            return Reader(self._folder.of(self._start.number))

    def _read(self, rank: int) -> dict[str, Any]:
        assert self._folder is not None and self._start is not None
        with self.uncharged():
            state, size = self._folder.read(self._start.number, rank, self._place.device)
        self._spend(size)
        return state

    def _take_over(self) -> None:
        """Build this rank's state from rank 0's, for a checkpoint with another layout."""
        assert self._start is not None
        if self._named is None:
            fix = "resume as it was saved"
            raise UserError(f"{self._layout} cannot take over a checkpoint of {self._start.layout}: {fix}")
        saved = self._saved["runtime"]
        others = self._reader.index["ranks_with_buffers"][1:]
        saved[MODELS] = self.runtime[MODELS].merged(
            [saved[MODELS], *(self._read(rank)["runtime"][MODELS] for rank in others)]
        )
        saved.pop(OWN_GENERATOR, None)
        saved.pop(GENERATORS, None)
        with self.uncharged():  # derive seeds from the current states, which tensor-parallel ranks share
            self.runtime[OWN_GENERATOR].manual_seed(
                _later(self.runtime[OWN_GENERATOR].get_state(), self._start.samples)
            )
            if GENERATORS in self.runtime:
                seed_generators(_later(GeneratorStates.now().cpu, self._start.samples))

    def _warn_about_lost_state(self) -> None:
        assert self._start is not None
        state = self._saved["runtime"].get(PARTS, {})
        warning = self.runtime[PARTS].explain_loss(state, self._start.part_states, self._is_moved)
        if warning:
            self._place.measures[LOST_STATE] = Conclusion(warning)

    def _restore(self, section: str, name: str, value: Any) -> None:
        saved = self._saved[section]
        saved_as = next((each for each in (name, EARLIER_NAMES.get(name)) if each in saved), name)
        with self._fitting(name):
            state = saved.pop(saved_as)
            then = self._saved.get("rates", {}).get(name)
            if then and then != self._rates.get(name, then):
                rescale_(state, then, self._rates[name])
            load_(value, state)

    @contextmanager
    def _fitting(self, name: str) -> Iterator[None]:
        try:
            with self.uncharged():
                yield
        except (UserError, torch.OutOfMemoryError):
            raise
        except (LookupError, ValueError, RuntimeError, TypeError) as error:
            what = f"the checkpoint does not fit {name} of rank {self._place.rank} ({type(error).__name__}: {error})"
            raise UserError(f"{what}: resume with the code that wrote it, or start a new run") from None

    def _snapshot(self) -> Snapshot | None:
        found = self._observer.for_checkpoint()
        return None if found is None else Snapshot(*found, self.runtime[MODELS].changed_in_first())

    def _spend(self, size_bytes: int, seconds: float = 0.0) -> None:
        is_virtual = self._place.clock.kind == "virtual"
        transfer_s = size_bytes / self._program.attempt.settings.bytes_per_s if is_virtual else 0.0
        self._place.spend(seconds + transfer_s, idle=True)


def _later(state: torch.Tensor, samples: int) -> int:
    return zlib.crc32(state.numpy().tobytes(), samples % 2**32)
