"""`worker.state`: what a rank saves in a checkpoint, and when.

    all ranks   end an interval, barrier, write their files (`checkpoints/writing.py`), rank 0 commits, barrier, go on

Workers in lockstep must end an interval before the same step, although they may be many steps apart. So the first
worker to reach a step decides for all whether it is taken. Other ranks end their interval as soon as they see that
another rank has.

A run that ends before its samples are spent uses the same mechanism: its last interval is cut short.
"""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any

from harness.core.checkpoints.attempt import LOAD_S, SAVE_S, Stopped
from harness.core.checkpoints.folder import Checkpoint
from harness.core.checkpoints.named import NamedState
from harness.core.contract.place import Place
from harness.core.measuring.measures import Conclusion
from harness.core.program.program import Program
from harness.core.worker.observing.observer import Observer
from harness.core.worker.saving.tracked import Tracked
from harness.core.worker.untimed.start import Start
from harness.errors import UserError
from harness.state.stateful import is_in_place

POLL_S = 0.1  # host seconds between checks for a request to stop the run


class State:
    """Saves and restores one rank's state. It does nothing if the run has no checkpoints and cannot end early.

    Attributes:
        is_resumed: whether this rank starts from a checkpoint.
        start_s: the run time before this rank's clock started, not counting the start-up of real processes.
        has_ended: whether the run has ended early, at its time limit, at its target or for lack of progress.
    """

    def __init__(self, place: Place, program: Program, observer: Observer) -> None:
        self._place = place
        self._program = program
        self._attempt = program.attempt
        self._folder = self._attempt.folder
        self._settings = self._attempt.settings
        start = self._attempt.start
        self._num_ranks = place.num_workers - program.data.servers()
        self.is_resumed = start is not None
        self.start_s = self._attempt.spent.total_s
        self._ending = program.ending
        self._feedback = observer.feedback
        self.has_ended = False
        self._has_intervals = self._folder is not None or self._ending is not None
        self._number = start.number if start else 0
        self._start = Start(place, program)
        self._tracked = Tracked(place, program, observer)
        self._runtime = self._tracked.runtime
        self._is_at_last_step = False  # whether the end of the budget may change the current step
        self._has_begun = self._is_in_interval = self._has_stepped = self._is_stopping = False
        self._epochs = self._due_epochs = self._due_s = self._poll_host_s = 0.0
        self._cuts = self._step = 0  # the intervals cut short so far; the last decision of the ranks in lockstep
        self._load_s = self._save_s = 0.0
        self._saved_samples = 0  # the run's samples at the last checkpoint

    def track(self, **objects: Any) -> None:
        """Save these objects in every checkpoint. If the run resumes, restore them in place now.

        Call it before the first batch. The harness itself tracks the order of samples, the model's buffers and the
        random generators. It also saves the modules' `get_extra_state`, and their attributes that are numbers, tensors
        or generators. It does not save state that a loss function or a map-style dataset keeps.

        Args:
            objects: tensors, generators, objects with torch's `state_dict` and `load_state_dict`, or lists and dicts of
                tensors and plain values. Each name may be used once.

        Raises:
            UserError: if an object has another type, the first batch was taken already, or the checkpoint does not fit.
        """
        for name, value in objects.items() if self._folder else ():
            call = f"worker.state.track({name}=...)"
            if self._has_begun or name in self._tracked.objects:
                raise UserError(f"{call} must be called once, and before the first batch")
            if not (is_in_place(value) or isinstance(value, list | dict)):
                fix = "give it the methods state_dict and load_state_dict, or put it into a dict"
                raise UserError(f"{call} cannot restore a {type(value).__name__} in place: {fix}")
            self._tracked.add(name, value)

    def track_model(self, named: Callable[[], NamedState], **objects: Any) -> None:
        """Save the run's model and its optimizer by parameter names, so that any layout can load them.

        Args:
            named: returns this rank's shard of the model and the optimizer. It is called only in a run with
                checkpoints.
            objects: the same state in the form that `track` takes, for checkpoints of format 1 and decentralised
                workers.
        """
        if self._program.algorithm.decentralised:
            self.track(**objects)
        elif self._folder is not None:
            self._tracked.add_model(named, objects)

    def track_streams(self, **streams: Any) -> None:
        """Track random streams as `track` does. They start afresh if the run resumes in another layout."""
        self._tracked.streams.update(streams)
        self.track(**streams)

    def repeating(self) -> AbstractContextManager[None]:
        """Return a context for setup work that a resumed run repeats after its first batch.

        The summary counts neither the bytes sent in this context nor those that a resumed run sends before its first
        batch.
        """
        return self._tracked.counting.repeating()

    def has_saved(self, name: str) -> bool:
        """Return whether the checkpoint being resumed has an object of this name that is not tracked yet."""
        return self.is_resumed and self._tracked.has_saved(name)

    def intervals(self) -> Iterator[None]:
        """Yield once for each interval of training, and save a checkpoint between intervals.

        `worker.batches` does this by itself. An algorithm with servers, or with messages in flight between batches,
        loops over `intervals()` on all ranks: `worker.batches` then ends with each interval, and so must all
        communication. The first call ends the rank's set-up.
        """
        self._start.end_setup()
        if not self._has_intervals or self._is_in_interval:
            yield
            return
        if self.has_ended:
            return
        if self._has_begun and self._folder is not None:
            rule = "call worker.batches once, or inside one loop over worker.state.intervals()"
            raise UserError(f"a checkpoint cannot record the position of a second loop over the batches: {rule}")
        self._has_begun = True
        if self._folder is not None:
            self._begin()
        while True:
            self._is_in_interval = True
            self._has_stepped = False
            try:
                yield
            finally:
                self._is_in_interval = False
            self._place.settle()
            self._place.barrier(self._num_ranks)
            before, self._cuts = self._cuts, self._place.add("cuts", 0)
            self.has_ended = self._cuts > before and self._ending is not None and self._place.add("ends", 0) > 0
            is_last = self._cuts == before or self.has_ended
            if not is_last or (self._folder is not None and self._settings.keep):
                self._save(is_last)
            if is_last:
                return

    def is_due(self) -> bool:
        """Return whether the interval should end here, for a loop without `worker.batches`. Call it before each step.

        The first call in an interval returns False. After one True, all ranks get True until the interval ends.
        """
        self._epochs = 0.0  # the samples give the epochs here, also after a final checkpoint has restored a count
        if not self._has_intervals or not self._has_stepped:
            self._has_stepped = True
            return False
        if self._place.add("cuts", 0) > self._cuts:
            return True
        is_due = self._wants(self._counted_epochs)
        if is_due:
            self._place.add("cuts", 1)
        return is_due

    def _find_interval_left(self) -> tuple[float, float]:
        """Return the samples and the run time after which the interval ends at the latest; both may be infinite."""
        epochs = end_s = math.inf
        if self._ending is not None:
            epochs = self._ending.epochs
            end_s = self._ending.seconds - self.start_s
        if self._folder is not None:
            epochs = min(epochs, self._due_epochs or math.inf)
            end_s = min(end_s, self._due_s)
        samples = epochs * self._program.problem.num_samples - self._place.add("samples", 0)
        return samples, end_s - self._place.clock.now()

    @property
    def _has_time_limit(self) -> bool:
        return self._ending is not None and self._ending.seconds < math.inf

    def _find_rest_s(self, saves: bool) -> float:
        """Return how long an absent worker may wait; 0 if the interval ends, so that `is_due` returns True.

        Args:
            saves: whether a checkpoint ends the wait too. While all workers are absent, none is saved twice.
        """
        if not self._has_intervals:
            return math.inf
        is_cut = saves and self._place.add("cuts", 0) > self._cuts
        if is_cut or self._is_over(self._counted_epochs) or (self._folder is not None and self._is_told_to_stop()):
            return 0.0
        end_s = math.inf if self._ending is None else self._ending.seconds - self.start_s
        if saves and self._folder is not None and self._place.add("samples", 0) > self._saved_samples:
            end_s = min(end_s, self._due_s)
        return max(0.0, end_s - self._place.clock.now())

    def _intervals_of_batches(self) -> Iterator[None]:
        """Return the intervals of `worker.batches`.

        A worker must not wait at the end of an interval while a server waits for its last message. So if an algorithm
        with servers has no loop over `intervals()`, its only interval ends after `train` and `serve` have returned.
        """
        if self._is_in_interval or not self._program.algorithm.servers():
            return self.intervals()
        if self._folder is not None:
            raise UserError("with servers, `train` and `serve` must loop over worker.state.intervals() for checkpoints")
        self._start.end_setup()
        return iter([None])

    def _finish(self) -> None:
        """Take part in all checkpoints if this rank has finished without ever calling `intervals`."""
        for _ in () if self._has_begun else self.intervals():
            pass

    def _is_due_for_all(self, epochs: float, step_samples: int | None = None) -> bool:
        """Return whether the interval ends before this step. All workers in lockstep get the same answer."""
        if not self._has_intervals:
            return False
        self._epochs = epochs
        step = self._step // 2 + 1
        if self._folder is not None and self._settings.keep:
            self._is_at_last_step = self._is_last_step(epochs, step_samples or self._tracked.step_samples)
        wish = 2 * step + (self._has_stepped and (self._wants(lambda: epochs) or self._is_at_last_step))
        self._has_stepped = True
        is_due = self._place.swap("step", self._step, wish) == 2 * step + 1
        self._step = 2 * step + is_due
        if is_due:
            self._place.add("cuts", 1)
        return is_due

    def _is_last_step(self, epochs: float, step_samples: int) -> bool:
        """Return whether this step may differ in a run with a larger budget, and so needs a checkpoint before it."""
        left = self._program.budget_samples - round(epochs * self._program.problem.num_samples)
        return left < step_samples or (left == step_samples and not self._program.algorithm.reshards)

    def _wants(self, epochs: Callable[[], float]) -> bool:
        if self._is_over(epochs):
            self._place.add("ends", 1)
            return True
        if self._folder is None:
            return False
        is_stopping = self._is_told_to_stop()
        by_epochs = self._settings.every_epochs is not None and epochs() >= self._due_epochs
        return is_stopping or by_epochs or self._place.clock.now() >= self._due_s

    def _is_told_to_stop(self) -> bool:
        assert self._folder is not None
        if time.perf_counter() >= self._poll_host_s:
            self._poll_host_s = time.perf_counter() + POLL_S
            self._is_stopping = self._place.add("stops", self._folder.stop_file.exists()) > 0
        return self._is_stopping

    def _is_over(self, epochs: Callable[[], float]) -> bool:
        if self._ending is None:
            return False
        if self._feedback.is_out_of_patience:
            return True
        is_there = self._ending.at_target and self._place.probes_from == math.inf
        is_late = self._ending.seconds < math.inf and self.start_s + self._place.clock.now() >= self._ending.seconds
        return is_there or is_late or (self._ending.epochs < math.inf and epochs() >= self._ending.epochs)

    def _counted_epochs(self) -> float:
        return self._place.add("samples", 0) / self._program.problem.num_samples

    def _begin(self) -> None:
        """Restore the harness's own state, and wait until all ranks have restored theirs."""
        assert self._folder is not None
        start = self._attempt.start
        if not self._folder.path.is_dir():
            shared = "checkpoints need a runs_dir on a file system that all hosts share"
            raise UserError(f"rank {self._place.rank} has no folder {self._folder.path}: {shared}")
        if start is not None:
            if self._place.rank == 0:
                self._place.count(start.samples, start.updates, alone=False)
            self._place.barrier(self._num_ranks)
            self._epochs = self._tracked.restore_runtime()
            self._place.barrier(self._num_ranks)
            self._load_s = self._place.clock.now()
        self._schedule(start.samples if start else 0)
        if self._place.rank == 0:
            self._place.measures[LOAD_S] = Conclusion(self._load_s)
            self._place.publish()

    def _save(self, is_last: bool) -> None:
        """Save a checkpoint on all ranks. Once the budget is spent, only the run's final checkpoint is saved."""
        place = self._place
        begin_s = self._place.clock.now()
        samples = place.add("samples", 0)
        updates = place.add("updates", 0)
        if not self._program.count_samples_left(samples, updates) and not is_last:
            place.barrier(self._num_ranks)
            return
        self._number += 1
        epochs = samples / self._program.problem.num_samples if is_last and not self.has_ended else self._epochs
        self._tracked.save(self._number, epochs, lambda: place.barrier(self._num_ranks))
        if place.rank == 0:
            self._commit(begin_s, samples, updates, is_last)
        place.barrier(self._num_ranks)
        self._schedule(samples)

    def _commit(self, begin_s: float, samples: int, updates: int, is_last: bool) -> None:
        assert self._folder is not None
        described = self._tracked.finish(self._number)
        now_s = self._place.clock.now()
        before = self._attempt.before(getattr(self._place.clock, "start_s", None))
        self._save_s += now_s - begin_s
        spent = before.plus(restart_s=self._load_s, save_s=self._save_s).until(before.total_s + now_s, "productive_s")
        described |= {"is_last": is_last, "follows_last_step": is_last and self._is_at_last_step and not self.has_ended}
        with self._tracked.uncharged():
            self._place.write_rows()
            self._folder.commit(Checkpoint(self._number, samples, updates, spent, **described), self._settings.keep)
        if not is_last and (self._folder.stop_file.exists() or self._place.add("stops", 0)):
            raise Stopped
        self._save_s += self._place.clock.now() - now_s
        self._place.measures[SAVE_S] = Conclusion(self._save_s)

    def _schedule(self, samples: int) -> None:
        """Set when the next checkpoint is due."""
        self._saved_samples = samples
        every_epochs = self._settings.every_epochs
        every_s = self._settings.every_s
        if every_epochs is not None:
            epochs = self._epochs or samples / self._program.problem.num_samples
            self._due_epochs = (math.floor(epochs / every_epochs + 1e-9) + 1 - 1e-9) * every_epochs
        self._due_s = self._place.clock.now() + (every_s or math.inf) * (1 - 1e-9)  # allow for rounding errors
