"""Saves a rank's checkpoints together with the other ranks, and knows when the next one is due."""

import math
import time
from collections.abc import Callable
from typing import NamedTuple

from harness.core.checkpoints.attempt import LOAD_S, SAVE_S, Stopped
from harness.core.checkpoints.folder import Checkpoint, CheckpointFolder
from harness.core.contract.place import Place
from harness.core.measuring.measures import Conclusion
from harness.core.program.program import Program
from harness.core.worker.saving.tracked import Tracked
from harness.errors import UserError
from harness.state.weights import delete_weights

POLL_S = 0.1  # host seconds between checks for a request to stop the run


class Due(NamedTuple):
    """When the next checkpoint is due.

    Args:
        epochs: the run's epochs at which it is due; infinite without `checkpoint.every_epochs`.
        time_s: the time on this rank's clock at which it is due; infinite without `checkpoint.every_s`.
        saved_samples: the run's samples at the last checkpoint.
    """

    epochs: float
    time_s: float
    saved_samples: int


class StopRequest:
    """Tells a rank whether the user has asked the run to stop. Once one rank has seen the request, all do."""

    def __init__(self, place: Place, folder: CheckpointFolder) -> None:
        self._place = place
        self._folder = folder
        self._next_poll_host_s = 0.0
        self._is_made = False

    def is_made(self) -> bool:
        """Return whether the run is to stop. The answer is up to `POLL_S` old."""
        if time.perf_counter() >= self._next_poll_host_s:
            self._next_poll_host_s = time.perf_counter() + POLL_S
            sightings = 1 if self._folder.stop_file.exists() else 0
            self._is_made = self._place.add("stops", sightings) > 0  # `add` returns all ranks' earlier sightings
        return self._is_made


class Checkpointer:
    """The checkpoints of one rank in a run that has them. All ranks call `begin` and `save` together.

    Therefore all ranks agree on the last checkpoint's number. Only rank 0 commits, and adds up the time of saving.

    Attributes:
        due: when the next checkpoint is due. `begin` and `save` replace it.
    """

    def __init__(self, place: Place, program: Program, folder: CheckpointFolder, tracked: Tracked) -> None:
        self._place = place
        self._program = program
        self._attempt = program.attempt
        self._settings = program.attempt.settings
        self._folder = folder
        self._tracked = tracked
        self._num_ranks = place.num_workers - program.data.servers()  # data servers take no part in checkpoints
        self.stop_request = StopRequest(place, folder)

        self.due = Due(epochs=0.0, time_s=0.0, saved_samples=0)
        self._number = self._attempt.start.number if self._attempt.start else 0
        self._load_s = 0.0
        self._save_s = 0.0

    def begin(self) -> float:
        """Restore the harness's own state, wait until all ranks have, and return the epochs before the next step."""
        place = self._place
        start = self._attempt.start
        if not self._folder.path.is_dir():
            rule = "checkpoints need a runs_dir on a file system that all hosts share"
            raise UserError(f"rank {place.rank} has no folder {self._folder.path}: {rule}")
        epochs = 0.0
        if start is not None:
            if place.rank == 0:
                place.count(start.samples, start.updates, alone=False)  # restores the run's counters
            self._wait_for_all()
            epochs = self._tracked.restore_runtime()
            self._wait_for_all()
            self._load_s = place.clock.now()
        self._schedule(start.samples if start else 0, epochs)
        if place.rank == 0:
            place.measures[LOAD_S] = Conclusion(self._load_s)
            place.publish()
        return epochs

    def is_wanted(self, count_epochs: Callable[[], float]) -> bool:
        """Return whether a checkpoint is due now, by the epochs, the clock or a request to stop."""
        is_stopping = self.stop_request.is_made()
        by_epochs = self._settings.every_epochs is not None and count_epochs() >= self.due.epochs
        return is_stopping or by_epochs or self._place.clock.now() >= self.due.time_s

    def save(self, epochs: float, *, is_last: bool, has_ended: bool, is_at_last_step: bool) -> None:
        """Save a checkpoint on all ranks. Once the budget is spent, only the run's final checkpoint is saved.

        Args:
            epochs: the epochs before the next step of workers in lockstep; 0 for other ranks.
            is_last: whether no interval follows.
            has_ended: whether the run has ended before its budget.
            is_at_last_step: whether the end of the budget may have changed the latest step.

        Raises:
            Stopped: on rank 0, after the checkpoint, if the run is asked to stop.
        """
        place = self._place
        begin_s = place.clock.now()
        samples = place.add("samples", 0)  # adding 0 reads a counter of the run
        updates = place.add("updates", 0)
        if not self._program.count_samples_left(samples, updates) and not is_last:  # the final checkpoint will follow
            self._wait_for_all()
            return
        self._number += 1
        has_spent_budget = is_last and not has_ended
        saved_epochs = samples / self._program.problem.num_samples if has_spent_budget else epochs
        self._tracked.save(self._number, saved_epochs, self._wait_for_all)
        if place.rank == 0:
            self._commit(begin_s, samples, updates, is_last, follows_last_step=has_spent_budget and is_at_last_step)
        # Send the held snapshots, which a resumed run cannot take again. That may take long, so the commit comes first.
        place.deliver_snapshots(self._num_ranks)
        if place.rank == 0 and not is_last and (self._folder.stop_file.exists() or place.add("stops", 0)):
            raise Stopped
        self._wait_for_all()
        self._schedule(samples, epochs)

    def _wait_for_all(self) -> None:
        self._place.barrier(self._num_ranks)

    def _commit(self, begin_s: float, samples: int, updates: int, is_last: bool, follows_last_step: bool) -> None:
        """On rank 0, make the written checkpoint the latest."""
        description = self._tracked.finish(self._number)
        now_s = self._place.clock.now()
        # Add this execution's times to those before it. What was neither loading nor saving counts as productive.
        before = self._attempt.before(getattr(self._place.clock, "start_s", None))  # only a wall clock has `start_s`
        self._save_s += now_s - begin_s
        spent = before.plus(restart_s=self._load_s, save_s=self._save_s)
        spent = spent.until(before.total_s + now_s, part="productive_s")
        description |= {"is_last": is_last, "follows_last_step": follows_last_step}
        with self._tracked.uncharged():
            self._place.write_rows()
            self._folder.commit(Checkpoint(self._number, samples, updates, spent, **description), self._settings.keep)
            if self._number == 1 and not is_last and self._program.weights_folder is not None:
                delete_weights(self._folder.run)  # evaluating workers have kept them for lack of a checkpoint
        self._save_s += self._place.clock.now() - now_s
        self._place.measures[SAVE_S] = Conclusion(self._save_s)

    def _schedule(self, samples: int, epochs: float) -> None:
        """Set when the next checkpoint is due. The factors and terms of 1e-9 allow for rounding errors."""
        every_epochs = self._settings.every_epochs
        due_epochs = math.inf
        if every_epochs is not None:
            epochs = epochs or samples / self._program.problem.num_samples  # only workers in lockstep pass their epochs
            periods_passed = math.floor(epochs / every_epochs + 1e-9)
            due_epochs = (periods_passed + 1 - 1e-9) * every_epochs  # the next multiple of `every_epochs`
        due_s = self._place.clock.now() + (self._settings.every_s or math.inf) * (1 - 1e-9)
        self.due = Due(due_epochs, due_s, samples)
