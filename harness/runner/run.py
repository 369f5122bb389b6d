"""Carries out one run in six steps: build, check, baselines, execute, evaluate, record."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from omegaconf import DictConfig
from rich.console import Console

from harness.data_files.phases import show_phases
from harness.environment.interrupts import ignore_repeated_sigterm
from harness.records.manifest import RunInfo
from harness.records.metrics import Summary
from harness.records.outcome import Outcome
from harness.runner.advice.summary import add_advice_
from harness.runner.baselines.comparison import find_baselines
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.data_turns import take_turn_to_load
from harness.runner.evaluate import evaluate_run, make_failed_outcome
from harness.runner.evaluation.curves import Curves
from harness.runner.execute import execute_run
from harness.runner.rates.settling import settle_search_
from harness.runner.rates.tuned_baseline import tune_baseline_once
from harness.runner.record import RunRecording, open_recording
from harness.runner.resume.run_folder import open_run_folder
from harness.runner.resume.unfinished import record_stray_interrupt
from harness.runner.setup import Setup
from harness.runner.twin.measuring import add_own_steps
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress, Relay

Train = Callable[[Setup, RunInfo, Progress, Curves], Outcome]


def run_config(
    config: DictConfig,
    screen: Console | None = None,
    resumes: bool = False,
    train: Train | None = None,
    relay: Relay | None = None,
) -> Summary:
    """Do one run, with its baselines, leave its record in Hydra's output directory, and return its summary.

    Args:
        screen: a terminal for progress bars, if everything else is printed to a log.
        resumes: whether to continue the run in that directory, as the setting `resume` does. A run with checkpoints
            also continues if its command is repeated (docs/guides/checkpoints.md).
        train: takes the place of `train_and_evaluate`, for a job that may reuse the training of another.
        relay: passes the progress of a job on to its sweep.

    Raises:
        TwinclockError: if the run fails; the record then has the error and the results up to it.
    """
    console = Terminal()
    progress = Progress(console, screen=screen, relay=relay)
    with open_run_folder(config, resumes, console) as folder:
        with take_turn_to_load(config), show_phases(lambda name: progress.phase(name, 100, of="%", rate="")):
            setup = build_setup(config)  # 1. build
            setup = folder.enter(setup)
            if folder.has_ended:
                return folder.show_earlier_summary(setup)
            setup, notes = check_setup(setup)  # 2. check

        setup, notes = settle_search_(config, setup, notes, progress, folder.resumes)
        setup = add_own_steps(setup, progress)
        setup, info, notes = folder.accept(setup, notes)

        with record_stray_interrupt(setup, info):
            with open_recording(setup, info, notes, folder.resumes, screen) as recording, ignore_repeated_sigterm():
                outcome = _train_and_record(setup, info, progress, recording, train or train_and_evaluate)  # 3 to 6
            return recording.show_summary(outcome, console)


def _train_and_record(
    setup: Setup, info: RunInfo, progress: Progress, recording: RunRecording, train: Train
) -> Outcome:
    references = None
    try:
        baselines = find_baselines(setup, progress, recording.curves.folder, tune_baseline_once)  # 3. baselines
        recording.track_baseline(baselines.references)
        outcome = train(setup, info, progress, recording.curves)  # 4 and 5
    except (Exception, KeyboardInterrupt) as failure:
        outcome = make_failed_outcome(info, failure)
    else:
        try:
            outcome = baselines.train_late(outcome, recording.keep_results)  # those that need the run's length
            outcome = baselines.time_again(outcome, recording.keep_results)  # repeats a short real run
            outcome = baselines.add_speedups(outcome)
            references = baselines.references
            add_advice_(outcome, setup, info, references)
        except KeyboardInterrupt:  # the run has ended already, and its results must still be written
            outcome = replace(outcome, was_told_to_stop=True)
    recording.finish(outcome, references)  # 6. record
    return outcome


def train_and_evaluate(setup: Setup, info: RunInfo, progress: Progress, curves: Curves) -> Outcome:
    """Do steps 4 and 5 of a run. A failure of the workers is in the outcome."""
    executed = execute_run(setup, info.name, progress, curves)  # 4. execute
    return evaluate_run(executed, info)  # 5. evaluate


def execute_and_record(
    setup: Setup, info: RunInfo, notices: list[str], directory: Path, progress: Progress, resumes: bool = False
) -> Outcome:
    """Do steps 3 to 6 for a checked setup, without a tracker or a printed summary. A failure is in the outcome."""
    recording = RunRecording(setup, info, notices, directory, resumes)
    return _train_and_record(setup, info, progress, recording, train_and_evaluate)
