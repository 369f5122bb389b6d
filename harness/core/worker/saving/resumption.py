"""Restores a rank's objects from the checkpoint at which its run resumes.

If the layout is unchanged, each rank restores its own file. In another layout, a rank takes the position in the data
from rank 0's file and each buffer from the lowest rank that had changed it, and reseeds its random generators.
"""

import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from typing import Any

import torch

from harness.core.checkpoints.chunks import ChunkReader
from harness.core.checkpoints.folder import Checkpoint, CheckpointFolder
from harness.core.checkpoints.named import MODEL, NamedState
from harness.core.checkpoints.rates import rescale_
from harness.core.checkpoints.saving import TRAINING
from harness.core.contract.place import Place
from harness.core.measuring.measures import LOST_STATE, Conclusion
from harness.core.program.program import Program
from harness.core.worker.saving.file_time import FileTime
from harness.core.worker.saving.names import GENERATORS, LOSS, MODELS, OWN_GENERATOR, PARTS
from harness.errors import UserError
from harness.problems.changed_attributes import find_changed_attributes
from harness.state.contents import plain_name
from harness.state.loss_state import LOSS_PATH
from harness.state.part_states import convert_loss_state
from harness.state.random_streams import GeneratorStates, seed_generators
from harness.state.stateful import load_

# These are the names that objects had in earlier checkpoints of local SGD and of pipelines.
EARLIER_NAMES = {"optimizer": "inner", "shards": "stages"}


def describe_layout(place: Place, program: Program) -> str:
    """Return the parallel layout of a run and the kind of its devices, as a checkpoint records them."""
    return f"{program.layout(place.num_workers)} on {place.device.type}"


class Resumption:
    """One rank's view of the checkpoint that it resumes.

    The rank's file is read on first use. Its section "tracked" has the algorithm's objects, and "runtime" the harness's
    own. Each state is removed when it is restored, so what remains is what no object has asked for.

    Attributes:
        is_moved: whether the checkpoint was saved in another layout.
    """

    def __init__(
        self, place: Place, program: Program, folder: CheckpointFolder, start: Checkpoint, file_time: FileTime
    ) -> None:
        self._place = place
        self._problem = program.problem
        self._folder = folder
        self._start = start
        self._file_time = file_time
        self._layout = describe_layout(place, program)
        layout = program.layout(place.num_workers)
        # A simulation on the CPU goes on where one on a GPU has stopped, since all tensors are then loaded to the CPU.
        device = "" if place.is_simulated and place.device.type == "cpu" else place.device.type
        self.is_moved = start.layout is not None and not start.has_layout(layout, device)

    def has_saved(self, name: str) -> bool:
        """Return whether the checkpoint has an unrestored object of this name. It is always True in another layout."""
        return self.is_moved or name in self._saved["tracked"]

    def restore_object(self, name: str, value: Any, rates: Mapping[str, float] | None) -> None:
        """Restore an object that the algorithm tracks, unless the layout has changed.

        Args:
            rates: the object's learning rates in this run, to which saved ones are rescaled; None if it has none yet.
        """
        if not self.is_moved:
            self._restore("tracked", name, value, rates)

    def restore_model(self, named_state: NamedState, earlier: Mapping[str, Any], runtime: Mapping[str, Any]) -> None:
        """Restore the model and its optimizer; see `State.track_model`. Format 1 has the objects `earlier` instead."""
        if self._start.format == 1:
            for name, value in earlier.items():
                self._restore("tracked", name, value)
            return
        rest = self._saved["model"]  # the rank's remaining state; see `NamedState.rest`
        reader = self._reader
        contents = runtime[MODELS].contents
        with self._explain_mismatch("the model"):
            unmatched = set(reader.index["trainable"]) ^ {plain_name(slot.name) for slot in contents.layout}
            if unmatched:
                raise ValueError(f"only one of the two models trains {min(unmatched)}")
            named_state.load_(reader, TRAINING if any(reader.under(TRAINING)) else MODEL, rest, self.is_moved)
        self._file_time.charge(reader.size_bytes)

    def restore_runtime(self, runtime: Mapping[str, Any], has_named_model: bool) -> float:
        """Restore the harness's own objects, which come last, and return the epochs before the next step.

        Args:
            has_named_model: whether `restore_model` has been called, which another layout needs.

        Raises:
            UserError: if the checkpoint has state that the algorithm does not track.
        """
        if self.is_moved:
            if not has_named_model:
                fix = "resume as it was saved"
                raise UserError(f"{self._layout} cannot take over a checkpoint of {self._start.layout}: {fix}")
            self._take_over(runtime)
        if PARTS in runtime:
            lacking = self._convert_earlier_loss()
            if self._place.rank == 0:
                self._warn_about_lost_state(runtime, lacking)
        for name, value in runtime.items():
            is_needed = not self.is_moved and name != PARTS  # the checkpoint's run may have had no parts
            if is_needed or name in self._saved["runtime"]:
                self._restore("runtime", name, value)
        if not self.is_moved and self._saved["tracked"]:
            name = next(iter(self._saved["tracked"]))
            raise UserError(f"the checkpoint in {self._folder.run} has {name}, which the algorithm does not track")
        vars(self).pop("_reader", None)  # drops the cached property, since no further tensor of the model is read
        return self._saved["epochs"]

    @cached_property
    def _saved(self) -> dict[str, Any]:
        """The part of the rank's own file that is not restored yet."""
        if self.is_moved and self._start.unmovable:
            cause = f"has {self._start.unmovable[0]} of each rank, and was saved by {self._start.layout}"
            raise UserError(f"the checkpoint {cause}, which {self._layout} cannot take over: resume as it was saved")
        return self._read(0 if self.is_moved else self._place.rank)

    @cached_property
    def _reader(self) -> ChunkReader:
        with self._file_time.uncharged():
            return ChunkReader(self._folder.of(self._start.number))

    def _read(self, rank: int) -> dict[str, Any]:
        with self._file_time.uncharged():
            state, size_bytes = self._folder.read(self._start.number, rank, self._place.device)
        self._file_time.charge(size_bytes)
        return state

    def _take_over(self, runtime: Mapping[str, Any]) -> None:
        """Build this rank's state from rank 0's, for a checkpoint with another layout."""
        saved = self._saved["runtime"]
        buffers = [saved[MODELS]]
        for rank in self._reader.index["ranks_with_buffers"][1:]:  # rank 0's are there already
            buffers.append(self._read(rank)["runtime"][MODELS])
        saved[MODELS] = runtime[MODELS].merged(buffers)
        saved.pop(OWN_GENERATOR, None)
        saved.pop(GENERATORS, None)
        with self._file_time.uncharged():  # derive seeds from the current states, which tensor-parallel ranks share
            generator = runtime[OWN_GENERATOR]
            generator.manual_seed(_derive_seed(generator.get_state(), self._start.samples))
            if GENERATORS in runtime:
                seed_generators(_derive_seed(GeneratorStates.now().cpu, self._start.samples))

    def _convert_earlier_loss(self) -> list[str]:
        """Move the loss's state of a checkpoint before release 0.14 to `PARTS`. Return the attributes that it lacks."""
        parts = self._saved["runtime"].setdefault(PARTS, {})
        if LOSS_PATH in parts:
            return []
        parts |= convert_loss_state(self._saved["runtime"].pop(LOSS, {}))
        lacking = []
        for attribute in find_changed_attributes(self._problem).changed:
            path, _, name = attribute.rpartition(".")
            if path.startswith(LOSS_PATH) and name not in parts.get(path, {}).get("attributes", ()):
                lacking.append(attribute)
        return lacking

    def _warn_about_lost_state(self, runtime: Mapping[str, Any], lacking: list[str]) -> None:
        changed = self._start.part_states  # for each attribute that training has changed, whether it was saved
        if changed is not None:
            changed = changed | dict.fromkeys(lacking, False)
        warning = runtime[PARTS].explain_loss(self._saved["runtime"][PARTS], changed, self.is_moved)
        if warning:
            self._place.measures[LOST_STATE] = Conclusion(warning)

    def _restore(self, section: str, name: str, value: Any, rates: Mapping[str, float] | None = None) -> None:
        """Load the state of this name from a section of the file into `value`; see `restore_object` for `rates`."""
        saved = self._saved[section]
        saved_as = name
        if name not in saved and EARLIER_NAMES.get(name) in saved:
            saved_as = EARLIER_NAMES[name]
        with self._explain_mismatch(name):
            state = saved.pop(saved_as)
            saved_rates = self._saved.get("rates", {}).get(name)
            if saved_rates and rates is not None and saved_rates != rates:
                rescale_(state, saved_rates, rates)
            load_(value, state)

    @contextmanager
    def _explain_mismatch(self, name: str) -> Iterator[None]:
        try:
            with self._file_time.uncharged():
                yield
        except UserError, torch.OutOfMemoryError:
            raise
        except (LookupError, ValueError, RuntimeError, TypeError) as error:
            cause = f"the checkpoint does not fit {name} of rank {self._place.rank} ({type(error).__name__}: {error})"
            raise UserError(f"{cause}: resume with the code that wrote it, or start a new run") from None


def _derive_seed(state: torch.Tensor, samples: int) -> int:
    return zlib.crc32(state.numpy().tobytes(), samples % 2**32)
