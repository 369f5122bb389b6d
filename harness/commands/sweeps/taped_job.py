"""Lets a job time the training of an earlier job, or record its own for later ones; see `hardware/simulated/tapes/`.

The recording is a "tape", and timing it on a job's own machine is a "play". A play writes no row and logs nothing to
W&B until it has reached its end. If a true run might have differed from the tape, the job trains as usual.
"""

import pickle
import shutil
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, cast

from hardware.base import Execution
from hardware.simulated.machine import Simulated
from hardware.simulated.tapes.playing import TapePlayer
from hardware.simulated.tapes.recording import TapeRecorder
from hardware.simulated.tapes.tape import RunTape
from harness.commands.sweeps.shared_training import identify_training
from harness.core.measuring.measures import SHARED_STATE
from harness.core.program.program import Program
from harness.environment.hidden import scrubbed
from harness.errors import UserError, WorkerFailed
from harness.records.dependencies import Dependencies
from harness.records.index import key
from harness.records.manifest import RunInfo
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.runner.evaluate import evaluate_run, write_final_weights
from harness.runner.evaluation.curves import Curves
from harness.runner.evaluation.live import Live
from harness.runner.evaluation.snapshots import Point, join_snapshots
from harness.runner.execute import execute_run
from harness.runner.input_files import collect_dependencies
from harness.runner.run import train_and_evaluate
from harness.runner.setup import Setup
from harness.terminal.progress import Progress

FILE = "training.pickle"  # only the command that has written it reads it


@dataclass
class RecordedTraining:
    """All that later jobs need of a training.

    Args:
        job, run_id: the number of the job that has trained, and the id of its run.
        evaluations: the results of its evaluations, by the keys of `_intercept_evaluations`.
        final_model: its last snapshot; empty if the weights are not saved.
    """

    job: int
    run_id: str
    tape: RunTape
    evaluations: dict[Hashable, Any] = field(default_factory=dict)
    final_model: Point = field(default_factory=list)


class TapedJob:
    """A job that shares its training with others.

    Args:
        waiting: the folder with a file for each of these jobs that has not begun; see `tape_folder.py`.

    Attributes:
        trained_by: the number of the job whose training this one has timed; None if it has trained itself.
    """

    def __init__(self, number: int, waiting: Path) -> None:
        self._number = number
        self._waiting = waiting
        self.trained_by: int | None = None

    def train(self, setup: Setup, info: RunInfo, progress: Progress, curves: Curves) -> Outcome:
        """Return what `train_and_evaluate` would. Play a valid tape, or record the first one if other jobs wait."""
        folder = self._waiting.parents[1] / f"{self._waiting.name}-{_name_tape(setup)}"  # beside `waiting/`
        if folder.is_dir():  # an earlier job has published its tape there
            recorded = pickle.loads((folder / FILE).read_bytes())
            changed = collect_dependencies(setup).changed(Record(folder))
            if changed:
                recorded.tape.spoil(f"{scrubbed(changed[0])} may have changed")  # playing it now fails with this reason
            try:
                outcome = play_training(recorded, setup, info, progress, curves.folder)
            except WorkerFailed as failure:
                progress.say(f"note: this job cannot reuse the training of job {recorded.job}, since {failure}")
            else:
                self.trained_by = recorded.job
                return outcome
        elif any(self._waiting.glob("*")):
            dependencies = collect_dependencies(setup)
            outcome, recorded = record_training(self._number, setup, info, progress, curves)
            if outcome.failure is None:
                _publish_training(recorded, dependencies, folder, progress)
            return outcome
        return train_and_evaluate(setup, info, progress, curves)


def record_training(
    number: int, setup: Setup, info: RunInfo, progress: Progress, curves: Curves
) -> tuple[Outcome, RecordedTraining]:
    """Train and evaluate the job with this number as usual, and record both."""
    recorder = TapeRecorder()
    recorded = RecordedTraining(number, info.id, recorder.tape)

    def keep_result(name: Hashable, evaluate: Callable[[], Any]) -> Any:
        recorded.evaluations[name] = evaluate()
        return recorded.evaluations[name]

    def execute(program: Program, live: Live) -> Execution:
        _intercept_evaluations(live, keep_result)
        return cast(Simulated, setup.machine).followed(program, live, recorder)

    executed = execute_run(setup, info.name, progress, curves, execute=execute)
    outcome = evaluate_run(executed, info)
    if SHARED_STATE in executed.execution.metrics:  # training has changed class attributes in the user's code
        recorded.tape.spoil("its ranks share the state of a class")
    if outcome.weights is not None and not recorded.tape.why_spoiled:
        recorded.final_model = [join_snapshots(executed.live.last)[0]]  # one model from the workers' last snapshots
    return outcome, recorded


def play_training(
    recorded: RecordedTraining, setup: Setup, info: RunInfo, progress: Progress, folder: Path | None
) -> Outcome:
    """Return the outcome that a recorded training has on the machine of `setup`. Nothing is written to `folder` yet.

    Raises:
        WorkerFailed: if a true run might have another outcome. Its message is the reason, as a clause.
    """
    if recorded.tape.why_spoiled:
        raise WorkerFailed(recorded.tape.why_spoiled)

    def get_result(name: Hashable, evaluate: Callable[[], Any]) -> Any:
        if name not in recorded.evaluations:
            raise WorkerFailed("it needs an evaluation which that job has not made")
        return recorded.evaluations[name]

    def execute(program: Program, live: Live) -> Execution:
        _intercept_evaluations(live, get_result)
        return cast(Simulated, setup.machine).followed(program, live, TapePlayer(recorded.tape))

    label = f"{info.name}, timing the training of job {recorded.job}"
    executed = execute_run(setup, label, progress, Curves(), execute=execute)
    outcome = evaluate_run(executed, info)
    if isinstance(outcome.failure, KeyboardInterrupt):
        raise outcome.failure
    if outcome.failure is not None:
        raise WorkerFailed(str(outcome.failure)) from outcome.failure
    weights = partial(write_final_weights, setup, recorded.final_model, folder) if recorded.final_model else None
    facts = outcome.facts | {"trained_by": {"job": recorded.job, "id": recorded.run_id}}
    return replace(outcome, weights=weights, facts=facts)


def _intercept_evaluations(live: Any, intercept: Callable[[Hashable, Callable[[], Any]], Any]) -> None:
    """Route a run's evaluations through `intercept(key, evaluate)`. Keys hold no times, so they match across jobs."""

    def evaluate_point(method: Callable[..., Any], point: Point, *rest: Any) -> Any:
        identities = {(snapshot.member, snapshot.is_probe, snapshot.milestone, snapshot.samples) for snapshot in point}
        return intercept((method.__name__, frozenset(identities)), partial(method, point, *rest))

    def evaluate_initial(method: Callable[..., Any], seeds: list[int]) -> Any:
        return intercept("initial", partial(method, seeds))

    live._evaluate_row = partial(evaluate_point, live._evaluate_row)
    live._test_point = partial(evaluate_point, live._test_point)
    live._points.evaluate = partial(evaluate_point, live._points.evaluate)
    live.evaluator.initial_metrics = partial(evaluate_initial, live.evaluator.initial_metrics)


def _name_tape(setup: Setup) -> str:
    """Return a hash of all that decides a job's training, including what is known only once its data are loaded."""
    training = identify_training(setup)
    hosts = list(setup.machine.hosts)  # the network decides each rank's host, and an algorithm may read it
    data_versions = [setup.problem.data_version(), *setup.settings.weights.version()]
    return key({"training": training, "hosts": hosts, "data": data_versions, "own_step": repr(setup.own_step)})


def _publish_training(recorded: RecordedTraining, dependencies: Dependencies, folder: Path, progress: Progress) -> None:
    """Write a recording and rename it into place, so that no job sees half of it. The first job to do so wins."""
    unfinished = folder.with_name(f"job-{recorded.job}")
    try:
        unfinished.mkdir()
        with (unfinished / FILE).open("wb") as file:
            pickle.dump(recorded, file)
        dependencies.write(Record(unfinished))
        unfinished.rename(folder)
    except (OSError, UserError, pickle.PicklingError, AttributeError, TypeError) as error:
        shutil.rmtree(unfinished, ignore_errors=True)
        if not folder.is_dir():
            progress.say(f"note: later jobs cannot reuse this training, since its tape was not written: {error}")
