"""`worker.state`: what a rank saves in a checkpoint, and when.

    all ranks   end an interval, barrier, write their files (`checkpointer.py`), rank 0 commits, barrier, go on

Workers in lockstep must end an interval before the same step, although they may be many steps apart. So the first
worker to reach a step decides for all whether it is taken. Other ranks end their interval as soon as they see that
another rank has.

A run that ends before its samples are spent uses the same mechanism: its last interval is cut short.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any

from harness.core.checkpoints.named import NamedState
from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.core.worker.observing.observer import Observer
from harness.core.worker.observing.points import Points
from harness.core.worker.saving.checkpointer import Checkpointer
from harness.core.worker.saving.limits import Limits
from harness.core.worker.saving.names import MODELS
from harness.core.worker.saving.tracked import Tracked
from harness.core.worker.untimed.start import Start
from harness.errors import UserError
from harness.state.stateful import is_in_place


class _StepVote:
    """Lets the first worker that reaches a step decide for all workers in lockstep whether the interval ends before it.

    The run's counter "step" is twice the number of the last decided step, plus 1 if the interval ends before that
    step. `_last` is its value for the last step of this worker.
    """

    def __init__(self, place: Place) -> None:
        self._place = place
        self._last = 0

    @property
    def next_step(self) -> int:
        """The number of this worker's next step."""
        return self._last // 2 + 1

    def decide_next(self, wish: bool) -> bool:
        """Return whether the interval ends before this worker's next step. `wish` decides if no other came first."""
        step = self.next_step
        ends = self._place.swap("step", self._last, 2 * step + wish) == 2 * step + 1
        self._last = 2 * step + ends
        return ends


def _list_awaited_probes(program: Program) -> Points | None:
    """Return the probes that may end the run; None if none does, or if waiting would change what the workers do."""
    ends_at_probe = program.ending is not None and program.ending.at_target
    if not ends_at_probe or program.algorithm.needs_shared_memory or program.timetable is not None:
        return None
    return Points(program.probes, reports_all=True)


class State:
    """Saves and restores one rank's state. It does nothing if the run has no checkpoints and cannot end early.

    This class cuts the run into intervals. A rank that ends one early raises the run's counter "cuts", and also "ends"
    if the whole run is to end. All ranks read these counters behind the barrier at the interval's end, so they agree on
    whether another interval follows. `place.add(name, 0)` reads a counter.

    Attributes:
        is_resumed: whether this rank starts from a checkpoint.
        start_s: the run time before this rank's clock started, not counting the start-up of real processes.
        has_ended: whether the run has ended early, at its time limit, at its target or for lack of progress.
    """

    def __init__(self, place: Place, program: Program, observer: Observer) -> None:
        self._place = place
        self._program = program
        attempt = program.attempt
        self._num_ranks = place.num_workers - program.data.servers()
        self.is_resumed = attempt.start is not None
        self.start_s = attempt.spent.total_s
        self._start = Start(place, program)  # keeps the set-up off the clock
        self._tracked = Tracked(place, program, observer)
        self._runtime = self._tracked.runtime  # the objects that the harness itself saves, by name
        self._limits = Limits(place, program, observer.feedback)
        self._vote = _StepVote(place)
        self._observer = observer
        self._awaited_probes = _list_awaited_probes(program)  # probes are the snapshots that locate the target
        self._checkpointer: Checkpointer | None = None
        if attempt.folder is not None:
            self._checkpointer = Checkpointer(place, program, attempt.folder, self._tracked)
        self._keeps_last = attempt.folder is not None and bool(attempt.settings.keep)  # whether the end is saved too
        self._has_intervals = attempt.folder is not None or program.ending is not None

        self._has_begun = False  # whether the first interval has begun
        self.has_ended = False
        self._is_in_interval = False
        self._has_stepped = False  # whether this interval has had a step; none ends without one
        self._cuts = 0  # the counter "cuts" when this interval began
        self._epochs = 0.0  # the epochs before the current step of workers in lockstep; 0 on other ranks
        self._is_at_last_step = False  # whether the end of the budget may change that step

    def track(self, **objects: Any) -> None:
        """Save these objects in every checkpoint. If the run resumes, restore them in place now.

        Call it before the first batch. The harness itself tracks the order of samples, the model's buffers and the
        random generators. It also saves the modules' attributes and `get_extra_state`, and the attributes of
        `problem.loss`. It does not save state that a map-style dataset keeps.

        Args:
            objects: tensors, generators, objects with torch's `state_dict` and `load_state_dict`, or lists and dicts of
                tensors and plain values. Each name may be used once.

        Raises:
            UserError: if an object has another type, the first batch was taken already, or the checkpoint does not fit.
        """
        if self._checkpointer is None:
            return
        for name, value in objects.items():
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
            named: returns this rank's shard of the model and the optimizer. Only a run with checkpoints calls it.
            objects: the same state as `track` takes it, for checkpoints of format 1 and for decentralised workers.
        """
        if self._program.algorithm.decentralised:
            self.track(**objects)
        elif self._checkpointer is not None:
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
        return self._tracked.has_saved(name)

    def intervals(self) -> Iterator[None]:
        """Yield once for each interval of training, and save a checkpoint between intervals.

        `worker.batches` does this by itself. An algorithm with servers, or with messages in flight between batches,
        loops over `intervals()` on all ranks: `worker.batches` then ends with each interval, and so must all
        communication. The first call ends the rank's set-up.
        """
        self._end_setup()
        if not self._has_intervals or self._is_in_interval:  # an inner loop has only the outer loop's interval
            yield
            return
        if self.has_ended:
            return
        if self._has_begun and self._checkpointer is not None:
            rule = "call worker.batches once, or inside one loop over worker.state.intervals()"
            raise UserError(f"a checkpoint cannot record the position of a second loop over the batches: {rule}")
        self._has_begun = True
        if self._checkpointer is not None:
            self._epochs = self._checkpointer.begin()
        while True:
            self._begin_interval()
            try:
                yield
            finally:
                self._is_in_interval = False
            is_last = self._end_interval()
            if is_last:
                return

    def is_due(self) -> bool:
        """Return whether the interval should end here, for a loop without `worker.batches`. Call it before each step.

        The first call in an interval returns False. After one True, all ranks get True until the interval ends.
        """
        self._epochs = 0.0  # so checkpoints derive the epochs from the samples, even if a resume has restored a count
        if not self._has_intervals or not self._has_stepped:
            self._has_stepped = True
            return False
        if self._place.add("cuts", 0) > self._cuts:  # a rank has ended this interval already
            return True
        is_due = self._wants_to_end(self._counted_epochs)
        if is_due:
            self._place.add("cuts", 1)
        return is_due

    def _end_setup(self) -> None:
        if MODELS in self._runtime:
            self._runtime[MODELS].begin_training()
        self._start.end_setup()

    def _begin_interval(self) -> None:
        self._is_in_interval = True
        self._has_stepped = False

    def _end_interval(self) -> bool:
        """Wait for all ranks, save a checkpoint if one is due, and return whether the interval was the last."""
        self._place.settle()
        self._place.barrier(self._num_ranks)
        cuts = self._place.add("cuts", 0)
        is_cut = cuts > self._cuts
        self._cuts = cuts
        self.has_ended = is_cut and self._program.ending is not None and self._place.add("ends", 0) > 0
        is_last = not is_cut or self.has_ended  # an interval that no rank has cut has spent the budget
        if self._checkpointer is not None and (not is_last or self._keeps_last):
            self._checkpointer.save(
                self._epochs, is_last=is_last, has_ended=self.has_ended, is_at_last_step=self._is_at_last_step
            )
        return is_last

    def _find_interval_left(self) -> tuple[float, float]:
        """Return the samples and the run time after which the interval ends at the latest; both may be infinite."""
        epochs = self._limits.epochs
        end_s = self._limits.end_s
        if self._checkpointer is not None:
            epochs = min(epochs, self._checkpointer.due.epochs)
            end_s = min(end_s, self._checkpointer.due.time_s)
        samples = epochs * self._program.problem.num_samples - self._place.add("samples", 0)
        return samples, end_s - self._place.clock.now()

    @property
    def _has_time_limit(self) -> bool:
        return self._limits.end_s < math.inf

    def _find_rest_s(self, saves: bool) -> float:
        """Return how long an absent worker may wait; 0 if the interval ends, so that `is_due` returns True.

        Args:
            saves: whether a checkpoint ends the wait too. While all workers are absent, none is saved twice.
        """
        if not self._has_intervals:
            return math.inf
        is_cut = saves and self._place.add("cuts", 0) > self._cuts
        if is_cut or self._limits.is_reached(self._counted_epochs):
            return 0.0
        end_s = self._limits.end_s
        if self._checkpointer is not None:
            if self._checkpointer.stop_request.is_made():
                return 0.0
            due = self._checkpointer.due
            if saves and self._place.add("samples", 0) > due.saved_samples:
                end_s = min(end_s, due.time_s)
        return max(0.0, end_s - self._place.clock.now())

    def _intervals_of_batches(self) -> Iterator[None]:
        """Return the intervals of `worker.batches`.

        A worker must not wait at the end of an interval while a server waits for its last message. So if an algorithm
        with servers has no loop over `intervals()`, its only interval ends after `train` and `serve` have returned.
        """
        if self._is_in_interval or not self._program.algorithm.servers():
            return self.intervals()
        if self._checkpointer is not None:
            raise UserError("with servers, `train` and `serve` must loop over worker.state.intervals() for checkpoints")
        self._end_setup()
        return iter([None])  # one interval, with no barrier at its end

    def _finish(self) -> None:
        """Take part in all checkpoints if this rank has finished without ever calling `intervals`."""
        if not self._has_begun:
            for _ in self.intervals():
                pass

    def _is_due_for_all(self, epochs: float, step_samples: int | None = None) -> bool:
        """Return whether the interval ends before this step. All workers in lockstep get the same answer."""
        if not self._has_intervals:
            return False
        self._epochs = epochs
        if self._keeps_last:
            self._is_at_last_step = self._is_last_step(epochs, step_samples or self._tracked.step_samples)
        if self._awaited_probes is not None:
            self._wait_for_probe(self._awaited_probes)
        wish = self._has_stepped and (self._wants_to_end(lambda: epochs) or self._is_at_last_step)
        self._has_stepped = True
        is_due = self._vote.decide_next(wish)
        if is_due:
            self._place.add("cuts", 1)
        return is_due

    def _wait_for_probe(self, probes: Points) -> None:
        """Let the hardware wait for the last step's probe, so that it ends the run whichever worker is the fastest."""
        passed = probes.pass_until(self._observer.curves.samples)
        probe_samples = probes.samples[passed[-1]] if passed and self._has_stepped else None
        self._place.wait_for_probe(self._vote.next_step, probe_samples)

    def _is_last_step(self, epochs: float, step_samples: int) -> bool:
        """Return whether this step may differ in a run with a larger budget, and so needs a checkpoint before it."""
        left = self._program.budget_samples - round(epochs * self._program.problem.num_samples)
        return left < step_samples or (left == step_samples and not self._program.algorithm.reshards)

    def _wants_to_end(self, count_epochs: Callable[[], float]) -> bool:
        """Return whether this rank wants the interval to end, for the end of the run or for a checkpoint."""
        if self._limits.is_reached(count_epochs):
            self._place.add("ends", 1)
            return True
        return self._checkpointer is not None and self._checkpointer.is_wanted(count_epochs)

    def _counted_epochs(self) -> float:
        return self._place.add("samples", 0) / self._program.problem.num_samples
