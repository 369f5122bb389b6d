"""Composes and runs one trial, or one final run with a fresh seed, in any process."""

from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from omegaconf import OmegaConf
from rich.console import Console

from harness.commands.tune.cases import Case
from harness.commands.tune.last_problem import reuse_last_problem
from harness.environment.hidden import scrubbed
from harness.errors import UserError
from harness.problems.old_ways import OldWays
from harness.records.index import RunIndex
from harness.records.mixed_loss import POOLED
from harness.records.stream_loss import FIRST
from harness.records.tracking import Files
from harness.runner.baselines.training import measure_baseline
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.data_turns import take_turn_to_load
from harness.runner.identity import describe_run
from harness.runner.rates.running import run_trial, score_trial, stop_at_target
from harness.runner.rates.tuned_baseline import make_baseline_with, make_final_baseline
from harness.runner.run import execute_and_record
from harness.runner.setup import SHARD_WEIGHTS, Setup
from harness.runner.shard_sizes import averages_gradients
from harness.runner.twin.measuring import recall_own_steps
from harness.terminal.progress import Progress
from harness.tuning.trials import RATE, Result, Settings, Trial


def as_overrides(settings: Settings) -> list[str]:
    """Format tuned settings as command-line overrides.

    >>> as_overrides((("algorithm.period", 8), ("algorithm.learning_rate", 6.1e-05)))
    ['algorithm.period=8', 'algorithm.learning_rate=6.1e-05']
    """
    return [f"{key}={value}" for key, value in settings]


def run_case(trial: Trial) -> Result:
    """Compose the case of a trial, run it, and return its result.

    With `case.folder`, it is a final run with a fresh seed, which leaves a record. A trial of the search leaves none.

    Raises:
        UserError: if no trial of its case can have a result, or its record cannot be written.
    """
    case = trial.case
    assert isinstance(case, Case)
    overrides = [] if case.is_sequential else as_overrides(trial.settings)
    overrides += [f"seed={trial.seed}", "baseline=none"]
    try:
        config = case.config(*overrides)
        with take_turn_to_load(config):
            setup = build_setup(config, kept=[RATE])
            if setup.data.weighs_by_size and not (case.weighs_replicas or averages_gradients(setup)):
                config = case.config(*overrides)
                setup = build_setup(config, kept=[RATE, SHARD_WEIGHTS])
            setup, notices = check_setup(reuse_last_problem(setup))
        # A resumed tuning must evaluate the loss as it did at first.
        old_ways = OldWays(
            pools_mixed_loss=case.mixed_loss == POOLED, has_first_training_samples=case.stream_samples == FIRST
        )
        setup = replace(setup, problem=setup.problem._copy_with_old_ways(old_ways))
        setup = recall_own_steps(setup)  # a simulation reuses the real step times that the tuning has measured
        baseline = make_baseline_with(setup, trial.settings) if case.is_sequential else None
    except UserError as error:
        return Result(error=scrubbed(str(error)), is_refused=True)
    if not case.folder:
        return run_trial(baseline or setup, trial)
    setup = replace(setup, tracking=Files())  # W&B gets the record at the end of the tuning, with its speedups
    if baseline is not None:
        return _run_baseline(make_final_baseline(setup, trial.settings, trial.seed, trial.stop_epochs))
    without_hydra = OmegaConf.masked_copy(config, [str(key) for key in config if key != "hydra"])
    settings = cast(dict[str, Any], OmegaConf.to_container(without_hydra, resolve=True))
    return _run_and_record(stop_at_target(setup, trial.seed, trial.stop_epochs), settings, notices, Path(case.folder))


def _run_and_record(setup: Setup, config: dict[str, Any], notices: list[str], folder: Path) -> Result:
    """Run a winner with a fresh seed, and record it in `folder`, with a `config` that shows the budget it had."""
    budget = setup.settings.budget  # `stop_at_target` has replaced the user's budget, and dropped its early stopping
    config["budget"].update(epochs=budget.epochs, until_target=budget.until_target, patience=None, min_delta=0.0)
    if "id" in config["tracking"]:
        config["tracking"]["id"] = None  # an id names one run, and a tuning has many
    info = replace(describe_run(setup, config, group=None), group=folder.parent.name)  # groups the tuning's runs
    name = f"{setup.choices['algorithm']}-{setup.choices['hardware']}-w{info.num_workers}-s{info.seed}-{info.id}"
    outcome = execute_and_record(setup, info, notices, folder / name, _make_silent_progress())
    return replace(score_trial(setup, outcome), record=str(folder / name))


def _run_baseline(setup: Setup) -> Result:
    outcome, record = measure_baseline(setup, RunIndex(Path(setup.settings.runs_dir)), _make_silent_progress())
    assert record is not None
    return replace(score_trial(setup, outcome), record=str(record.directory.absolute()))


def _make_silent_progress() -> Progress:
    return Progress(Console(quiet=True))
