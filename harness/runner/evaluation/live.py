"""Evaluates the snapshots of a run during training, and turns them into the rows of its history.

Workers pause at most every `EVERY_S`. Each row is appended at once, with a provisional time from one worker's clock,
and the history is rewritten with the final times when the run ends.

If a pause reaches half of `hardware.timeout_s`, its evaluation is cancelled and done after the run. A pause never ends
before its evaluation, since under torchrun rank 0 trains in a thread of this process and shares its random generators.
"""

import math
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from typing import override

import torch

from hardware.real.control.signals import deferred
from harness.core.checkpoints.attempt import Attempt
from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import MeasuredNote, Note, Observation
from harness.core.program.feedback import Feedback
from harness.errors import TwinclockError, Unexpected
from harness.records.metrics import Row, SteadyRates, first_divergence, next_row
from harness.runner.evaluation.cancelling import Cancelled, Cancelling
from harness.runner.evaluation.curves import Curves
from harness.runner.evaluation.evaluated_points import EvaluatedPoints
from harness.runner.evaluation.measured import MeasuredColumns
from harness.runner.evaluation.probes import Probes
from harness.runner.evaluation.replicas import evaluate_replicas
from harness.runner.evaluation.snapshots import (
    CPU,
    Evaluator,
    Point,
    add_in_flight,
    group_by_point,
    join_snapshots,
    stamp_point,
)
from harness.runner.evaluation.waiting_points import Key, WaitingPoints, make_key
from harness.runner.program.evaluation_place import EvaluationPlan, choose_evaluation_device, plan_evaluation
from harness.runner.setup import Setup
from harness.terminal.progress import Progress

EVERY_S = 2.0  # the fewest host seconds of training between two evaluation pauses; a shorter run has none
GRACE_S = 10.0  # the time for pending evaluations when a run is asked to stop; launchers kill it after 30 s

_NOTHING = torch.empty(0)  # takes the place of a snapshot's parameters, to free them


class Live(Monitor):
    """Receives the snapshots of one run, evaluates them, and builds the rows of its history.

    A run has one execution, and another after each restart. Each starts with `begin`. The hardware then passes
    snapshots to `keep`, and calls `evaluate` in pauses. `conclude` ends it, or `rewind` if the run restarts. A point is
    the snapshots for one row, a stamp has only their counts and times, and a probe is an extra evaluation.

    Args:
        budget_samples: the number of samples in the whole run.
        curves: receives new rows during the run. Their wall times come from single workers, and are corrected later.
        update: a callback for the number of samples processed so far.
        grid: the sample counts of the run's probes.
        plan: how the models are evaluated; None for the result of `plan_evaluation`.

    Attributes:
        trains: whether the run has a model to evaluate.
        rows: the rows of executions that have ended.
        probes: the evaluations that locate the target.
        measured: the values of `worker.measure`, for the rows.
        diverged: the first snapshot with a metric that is not finite, or None.
        began_host_s: the host time at which the wall clock of the last execution started; None if it is virtual.
    """

    def __init__(
        self,
        setup: Setup,
        budget_samples: int,
        curves: Curves,
        console: Progress,
        update: Callable[[int], None],
        grid: Sequence[int] = (),
        plan: EvaluationPlan | None = None,
    ) -> None:
        super().__init__(lambda samples: update(max(samples, self._first_samples)), curves.folder)
        self._console = console
        self._first_samples = 0  # the samples at which this execution has started
        self._setup = setup
        self._budget = budget_samples
        self._curves = curves
        self.trains, self._is_on_workers, self._steers = plan or plan_evaluation(setup)  # see `EvaluationPlan`
        self._cancelling = Cancelling()
        self._is_stopping = False
        device = choose_evaluation_device(setup) if self.trains and not self._is_on_workers else CPU
        self.evaluator = Evaluator(
            setup.problem, setup.settings.seed, device, self._cancelling.possible, self.show_note
        )
        self._can_evaluate = True
        self._start_host_s = time.perf_counter()
        self._initial = [Observation(0.0, self._start_host_s, 0, 0, _NOTHING, milestone=-1)]
        self.rows: list[Row] = []
        self.measured = MeasuredColumns(self.show_note)
        self._waiting = WaitingPoints(setup.num_workers)
        self.diverged: Observation | None = None
        self.began_host_s: float | None = None
        self._lock = threading.Lock()
        self._due_s = time.perf_counter() + EVERY_S if self.trains else math.inf  # the earliest next pause
        self._initial_metrics: Mapping[str, float] | None = None
        self._points = EvaluatedPoints()
        self.probes = Probes(
            setup.settings.target,
            grid,
            setup.num_workers,
            self.evaluator.metrics,
            self.initial_metrics,
            self._make_probe_row,
            self.evaluator.look_ahead,
            may_give_up=setup.settings.budget.until_target,
            evaluated=self._points,
            trial=setup.trial,
        )
        self._probing: ThreadPoolExecutor | None = None  # the thread of `_run_in_another_thread`
        # Workers that wait for each evaluation see by themselves when the patience has run out.
        self._patience = None if self._steers else setup.settings.patience
        self._feedback = Feedback([], None)

    @property
    @override
    def probes_from(self) -> float:
        if self._feedback.is_out_of_patience:
            return math.inf
        if self._patience is not None and not self._setup.settings.budget.until_target:
            return min(self.probes.wanted_from, sys.float_info.max)  # infinity would end the run at its target
        return self.probes.wanted_from

    @property
    @override
    def decides_from(self) -> float:
        return self.probes.decides_from

    @property
    @override
    def is_stopping(self) -> bool:
        return self._is_stopping

    @property
    def last(self) -> Point:
        """The snapshots of the last complete evaluation point."""
        return self._waiting.last

    @property
    def knows_initial_metrics(self) -> bool:
        """Whether the model before the first step has been evaluated."""
        return self._initial_metrics is not None

    def initial_metrics(self) -> dict[str, float]:
        """Return the metrics of the initial model; {} if the workers have yet to report them."""
        if self._initial_metrics is None and not self._is_on_workers:
            seeds = self._setup.algorithm.seeds(self._setup.settings.seed)
            self._initial_metrics = self.evaluator.initial_metrics(seeds)
        return dict(self._initial_metrics or {})

    def stop(self) -> None:
        """Cancel all evaluation pauses from now on, so that workers can save a checkpoint. Called on a signal."""
        self._is_stopping = True
        self._due_s = math.inf
        if not self._steers:  # if workers wait for each evaluation, their checkpoint needs the metrics
            self._cancelling.cancel()

    def begin(self, attempt: Attempt) -> None:
        """Prepare for an execution. A resumed run continues after the rows up to its checkpoint."""
        if self._setup.hardware.kind == "simulated":  # a later thread would be taken for one that a rank has started
            self._run_in_another_thread(lambda: None)
        self._attempt = attempt
        self.began_host_s = None
        self.measured.restart(attempt.counted.curves if attempt.counted else ())
        self._first_samples = attempt.start.samples if attempt.start else 0
        if not self.rows and (recorded := self._curves.recorded()):
            evaluated = [row for row in recorded if _get_metrics(row)]
            self._keep_rows(evaluated, self._curves.recorded_probes(), self._first_samples)
            self._start_host_s -= self.rows[-1]["time/wall_s"] if self.rows else 0.0
        self._waiting = WaitingPoints(self._setup.num_workers, None if self.rows else self._initial)
        self._metrics: dict[Key, dict[str, float]] = {}
        self._last_row = self.rows[-1] if self.rows else None
        self._rates = self._make_rates()
        if self._patience is not None:
            self._feedback = Feedback([self._patience.metric], self._patience)
            for row in self.rows:
                self._feedback.add_evaluation(row["progress/sample"], row)

    @override
    def began(self, host_s: float) -> None:
        self.began_host_s = host_s
        self._due_s = max(self._due_s, host_s + EVERY_S)

    @override
    def keep(self, observation: Observation) -> Observation:
        self.sent_notes.add_snapshot(observation)
        if observation.initial_metrics is not None:
            self._initial_metrics = observation.initial_metrics
        if not observation.is_probe:
            self._waiting.add(observation)
        with self._lock:
            self.probes.keep(observation)
        if self._setup.hardware.clock_kind == "virtual":
            self._evaluate_at_once(observation)
        return replace(observation, parameters=_NOTHING, part=None, buffers={})

    @override
    def add_note(self, note: Note) -> None:
        if isinstance(note, MeasuredNote):
            self.measured.add_note(note)
        else:
            super().add_note(note)

    def _evaluate_at_once(self, observation: Observation) -> None:
        """Evaluate what may end a simulated run, so that the run does not depend on the host's speed.

        The evaluation needs another thread, since the rank's thread has the simulator's dispatch modes and the
        algorithm's autocast enabled.
        """
        if not observation.is_probe and (self._patience is not None or self.probes.are_waiting):
            self.write_rows()  # rows come first, since only they keep what the metrics log
        elif self.probes.are_waiting:
            self._run_in_another_thread(self.probes.evaluate)

    @override
    def write_rows(self) -> None:
        has_any = self.knows_initial_metrics or self._waiting.has_trained
        if self.trains and has_any and not self._is_stopping:
            self._run_in_another_thread(self.evaluate)

    @override
    def evaluate_snapshots(self) -> Mapping[str, float]:
        if self._waiting.points:
            self._run_in_another_thread(self.evaluate)
        return self._last_row or {}

    def _run_in_another_thread(self, evaluate: Callable[[], None]) -> None:
        self._probing = self._probing or ThreadPoolExecutor(1, "probes")
        self._probing.submit(torch.set_num_threads, torch.get_num_threads())
        self._probing.submit(evaluate).result()

    @override
    def is_due(self) -> bool:
        return time.perf_counter() >= self._due_s

    @override
    def wants_pause(self) -> bool:
        is_waiting = self.probes.are_waiting and self._setup.hardware.clock_kind == "wall"
        return self.is_due() and (is_waiting or self._waiting.has_trained)

    @override
    def evaluate(self) -> None:
        count = self._waiting.sort()
        try:
            with self.evaluator.borrow_gpu():
                for _ in range(count):
                    self._show_row(self._evaluate_next())
                self.probes.evaluate()
            self._curves.keep_probes(self.probes.rows)
        except Cancelled:
            return
        except TwinclockError:
            raise
        except Exception as error:
            raise Unexpected.of(error) from error
        self._due_s = max(self._due_s, time.perf_counter() + EVERY_S)

    def _show_row(self, stamp: Observation) -> None:
        """Append the provisional row of an evaluated point, unless a later point has its row already."""
        if self._last_row is None or stamp.samples >= self._last_row["progress/sample"]:
            self._last_row = self._make_row(self._last_row, stamp)
            self._curves.add(self._last_row)
            self._feedback.add_evaluation(stamp.samples, self._last_row)
            if "train/loss" in self._last_row:
                self._console.show_loss(self._last_row["train/loss"])

    @override
    def cancel_evaluation(self) -> None:
        self._cancelling.cancel()

    @override
    def give_up_pauses(self, reason: str) -> None:
        self._due_s = math.inf
        self.show_note(f"further losses are evaluated after the run, since {reason}")

    @override
    def show_note(self, text: str) -> None:
        self._console.say(f"note: {text}")

    def forgo_evaluations(self) -> None:
        """Leave the snapshots that are still waiting without losses, since evaluating them might never end."""
        self._can_evaluate = False

    def rewind(self, observations: Sequence[Observation], samples: int) -> BaseException | None:
        """Finish an execution's rows up to the checkpoint that the run restarts from. Return any error, or None."""
        earlier = [snapshot for snapshot in observations if snapshot.samples <= samples]
        self._waiting.discard_after(samples)
        failure = self.conclude(earlier, None)[1]
        self._keep_rows(self.rows, self.probes.rows, samples)
        return failure

    def take(self, observations: Sequence[Observation]) -> list[Observation]:
        """Receive the snapshots that the hardware has not passed on yet, and return all without their tensors."""
        return [snapshot if snapshot.parameters is _NOTHING else self.keep(snapshot) for snapshot in observations]

    def conclude(self, observations: Sequence[Observation], label: str | None) -> tuple[int, BaseException | None]:
        """Evaluate the remaining snapshots of an execution, and add all its rows to `rows`.

        Args:
            observations: the execution's observations, with their final times.
            label: the text of the progress bar; None for no bar.

        Returns:
            the number of rows without losses, and the error that has stopped the evaluation, or None.
        """
        observations = self.take(observations)
        self._cancelling.cancel(GRACE_S if self._is_stopping else math.inf)
        if self._probing is not None:
            self._probing.shutdown(wait=False)
            self._probing = None
        has_rest = self._waiting.points or self.probes.are_waiting
        failure = self._evaluate_rest(label) if self.trains and self._can_evaluate and has_rest else None
        self.probes.conclude(observations)
        observations = [snapshot for snapshot in observations if not snapshot.is_probe]
        self._rates = self._make_rates()
        points = [] if self.rows else [self._initial]
        points += group_by_point(observations, self._setup.num_workers)
        with deferred() as interrupts:  # defer Ctrl-C until the rows are built
            for point in points:
                self.rows.append(self._make_row(self.rows[-1] if self.rows else None, stamp_point(point)))
            self.measured.reserve_keys(self._initial_metrics or ())
            self.measured.fill_rows_(self.rows, _get_metrics)
        failure = failure or (KeyboardInterrupt() if interrupts else None)
        self._waiting.clear()
        num_unevaluated = sum(make_key(point) not in self._metrics for point in points)
        return (num_unevaluated if self.trains else 0), failure

    def test_final_model(self, label: str) -> Mapping[str, float] | str:
        """Return the last model's metrics on the whole test set, or the text of an error that a further sample causes.

        Raises:
            KeyboardInterrupt: if the run is asked to stop meanwhile.
        """
        with self._console.phase(label, 1, of="evaluations on the whole test set", rate="") as update:
            update(0)
            try:
                metrics = self._test_point(self.last)
            except KeyboardInterrupt, Cancelled:
                raise KeyboardInterrupt("while the final model was evaluated") from None
            except Exception as error:
                return f"{type(error).__name__}: {error}"
            update(1)
            return metrics

    def _test_point(self, point: Point) -> dict[str, float]:
        return self.evaluator.test_final_model(join_snapshots(point)[0])

    def _keep_rows(self, rows: Sequence[Row], probes: Sequence[Row], samples: int) -> None:
        """Discard the rows and probes after a checkpoint's sample count."""
        self.rows = [row for row in rows if row["progress/sample"] <= samples]
        self._curves.rewind(self.rows)
        if self.rows and not self.knows_initial_metrics and self.trains:
            self._initial_metrics = _get_metrics(self.rows[0])
        self.probes.restart([row for row in probes if row["progress/sample"] <= samples])

    def _evaluate_rest(self, label: str | None) -> BaseException | None:
        """Evaluate all waiting points and probes. Return the error or the interrupt that has stopped that, or None."""
        count = self._waiting.sort()
        silent = nullcontext(lambda done: None)
        with self._console.phase(label, count, of="models evaluated", rate="") if label else silent as update:
            update(0)
            try:
                with self.evaluator.borrow_gpu():
                    for done in range(count):
                        self._evaluate_next()
                        update(done + 1)
                    self.probes.evaluate()
            except KeyboardInterrupt, Cancelled:
                return KeyboardInterrupt("while the observed models were evaluated")
            except Exception as error:
                return error if isinstance(error, TwinclockError) else Unexpected.of(error)
        return None

    def _evaluate_next(self) -> Observation:
        """Evaluate and free the first waiting point. Return a snapshot with its counts and times."""
        point = self._waiting.points[0]
        if not self._is_on_workers:
            self._cancelling.check()
        values = self.initial_metrics() if point is self._initial else self._evaluate_row(point)
        self._metrics[make_key(point)] = values
        del self._waiting.points[0]
        return stamp_point(point)

    def _evaluate_row(self, point: Point) -> dict[str, float]:
        """Return the metrics of a point's row. The evaluator may begin the later points in the same pass."""
        coming = [waiting for waiting in self._waiting.points if waiting is not self._initial]
        self.evaluator.look_ahead(self._points.drop_known(coming))
        metrics, spread = self._points.evaluate(point, self.evaluator.metrics)  # `spread`: the consensus distance
        has_own_models = self._setup.algorithm.known_settings.evaluate != "outer"
        values = {**metrics, **spread} if has_own_models else {**metrics}
        if spread and self._setup.settings.evaluate_replicas:
            values |= evaluate_replicas(self._setup, point, self.evaluator.metrics)
        return values

    def _make_row(self, before: Row | None, stamp: Observation) -> Row:
        """Return the row of a point, which follows the row `before`. Its time includes the earlier executions."""
        values = self._metrics.get(make_key([stamp]), {})
        if before is not None:
            stamp = replace(stamp, time_s=self._attempt.before(self.began_host_s).total_s + stamp.time_s)
        stamp = self.sent_notes.correct_bytes(stamp, self._setup.num_workers)
        row = next_row(before, stamp, values, self._setup.problem.num_samples, self._start_host_s)
        self.measured.reserve_keys(values)
        if before is not None and values:
            row |= self.measured.average_between(before, row)
        self.diverged = self.diverged or first_divergence([stamp], [values])
        if not self._setup.algorithm.synchronous:
            row |= self._rates.until(add_in_flight(stamp))
        if stamp.samples and stamp.time_s > 0 and not self._setup.settings.budget.until_target:
            left_s = stamp.time_s * max(0, self._budget - stamp.samples) / stamp.samples
            row["time/left_s"] = min(left_s, max(0.0, (self._setup.settings.budget.seconds or math.inf) - stamp.time_s))
        return row

    def _make_probe_row(self, stamp: Observation, values: Mapping[str, float]) -> Row:
        stamp = replace(stamp, time_s=self._attempt.before(self.began_host_s).total_s + stamp.time_s)
        stamp = self.sent_notes.correct_bytes(stamp, self._setup.num_workers)
        return next_row(None, add_in_flight(stamp), values, self._setup.problem.num_samples, self._start_host_s)

    def _make_rates(self) -> SteadyRates:
        return SteadyRates([(row["time/run_s"], row["progress/sample"], row["progress/update"]) for row in self.rows])


def _get_metrics(row: Row) -> dict[str, float]:
    """Return the metrics that `Problem.evaluate` has put into a row; {} if the row was never evaluated."""
    return {key: value for key, value in row.items() if not key.startswith(("progress/", "time/", "perf/"))}
