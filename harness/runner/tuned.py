"""Runs the trials of a tuning, and tunes the sequential baseline for `baseline=tuned`.

A tuned baseline is stored in the index under a second key, which omits its learning rate, batch size and seed.
"""

import math
import shlex
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from harness.environment.hidden import scrubbed
from harness.errors import TwinclockError, UserError, require
from harness.records.index import RunIndex, key
from harness.records.metrics import Summary
from harness.records.outcome import Outcome
from harness.records.record import Record
from harness.runner.baseline import FOUND, Origin, keep_one_worker, make_baseline, measure_baseline
from harness.runner.baseline_size import why_no_room
from harness.runner.budget import USUAL_EPOCHS, Budget
from harness.runner.budget_check import why_length_matters, why_no_early_end
from harness.runner.identity import describe_run
from harness.runner.kept_baselines import KeptBaselines
from harness.runner.references import Reference
from harness.runner.remedies import merge_overrides
from harness.runner.setup import Setup
from harness.runner.stream_check import lacks_length
from harness.runner.trial import execute_setup
from harness.settings.folders import shown
from harness.terminal.commands import typed
from harness.terminal.progress import Progress
from harness.tuning.settings import Question, Tuned, tuned
from harness.tuning.trials import BATCH, RATE, Result, Settings, Trial, driven

MOST_EPOCHS = 200.0  # the length of the longest trial, unless the user has set a budget
RESERVE = 5.0  # a tuned run with a fresh seed gets this multiple of its trials' epochs
ROOM = 20.0  # the trials that tune a run's baseline get at most this multiple of the run's epochs
TRIAL_OBSERVATIONS = 2


def why_not_tunable(setup: Setup) -> str:
    """Return why a run cannot be tuned for its time to the target; "" if it can."""
    name = f"algorithm={setup.choices['algorithm']}"
    target = setup.settings.target
    reasons = {
        f"problem={setup.choices['problem']} has fake tensors: use `{typed('plan')}`": setup.problem.is_fake,
        f"{name} trains no model, or several: choose another algorithm": setup.algorithm.compared_with != "sgd",
        "there is no target: set target.loss, or target.metric and target.value": target.level is None,
        "target.resolution is null: leave it out": target.resolution is None,
        "hardware=torchrun has ranks for one run only: use hardware=cpu or gpus": setup.hardware.joins_world,
    }
    return next((reason for reason, holds in reasons.items() if holds), "")


def stop_at_target(setup: Setup, seed: int, stop_epochs: float, observations: int | None = None) -> Setup:
    """Return a setup that ends once it has held its target for a few probes, or after `stop_epochs`.

    One that cannot end early uses its budget. The default budget is ignored, unless the schedule needs a length.
    """
    budget = setup.settings.budget
    # A server that counts its messages in advance would wait for ever, so the user must ask for its early end.
    may_count_messages = setup.algorithm.servers() and not (setup.algorithm.tracks_state or budget.until_target)
    can_end = not (may_count_messages or why_no_early_end(setup))
    is_typed = any(each.lstrip("+").startswith("budget.epochs=") for each in setup.invocation.overrides)
    has_default_epochs = "budget.epochs" in setup.suited or (budget.epochs == USUAL_EPOCHS and not is_typed)
    is_default = has_default_epochs and budget.steps is None and budget.tokens is None
    keeps = budget.limits_samples and (not is_default or bool(why_length_matters(setup)))
    epochs = setup.epochs if keeps else MOST_EPOCHS
    if not can_end and not why_length_matters(setup):
        epochs = min(epochs, stop_epochs)
    budget = Budget(epochs, observations or budget.observations, until_target=can_end)
    return replace(setup, settings=replace(setup.settings, budget=budget, seed=seed), stop_epochs=stop_epochs)


def make_baseline_with(setup: Setup, settings: Settings) -> Setup:
    """Return the sequential baseline of a run, with another learning rate and batch size.

    Raises:
        UserError: if the batch is larger than the training set.
    """
    found = make_baseline(setup)
    values = dict(settings)
    size = int(values.get(BATCH, found.algorithm.batch_size))
    require(size <= setup.problem.num_samples, BATCH, "must be at most the size of the training set", size)
    smallest = (
        1 if _runs_kernel(found) else max(setup.problem.traits.min_batch_size, 1 + (setup.problem.kernel is not None))
    )
    require(size >= min(smallest, found.algorithm.batch_size), BATCH, f"must be at least {smallest}", size)
    return replace(found, algorithm=replace(found.algorithm, learning_rate=values[RATE], batch_size=size))


def pose_baseline_question(setup: Setup, case: object, cheap_case: object) -> Question:
    """Return the settings to tune for a run's baseline. With a native kernel the batch size is fixed at 1."""
    found = make_baseline(setup)
    size = min(found.step_samples, setup.problem.num_samples)
    others = () if _runs_kernel(found) else ((BATCH, size),)
    return Question(case, cheap_case, found.algorithm.learning_rate, others, compute_step_epochs(found))


def compute_step_epochs(setup: Setup) -> float:
    """Return the epochs between two possible snapshots of the model."""
    return setup.stride / setup.problem.num_samples


def try_setup(setup: Setup, seed: int, stop_epochs: float) -> Result:
    """Run one trial, without a record."""
    setup = stop_at_target(setup, seed, stop_epochs, TRIAL_OBSERVATIONS)
    return score_trial(setup, execute_setup(setup, describe_run(setup, {}, None), "", Progress(Console(quiet=True))))


def score_trial(setup: Setup, outcome: Outcome) -> Result:
    """Return the result of a trial from `stop_at_target`: its time to the target, or the gap that is left.

    Raises:
        KeyboardInterrupt: if an interrupt has ended the trial.
        UserError: if the initial model meets the target.
    """
    summary = outcome.summary
    failure = outcome.failure
    target = setup.settings.target
    if failure is not None and not isinstance(failure, TwinclockError):
        raise failure
    budget = setup.settings.budget
    # A trial that cannot end early is given a small budget instead.
    is_cut = not budget.until_target and setup.epochs == setup.stop_epochs
    is_spent = setup.stop_epochs >= setup.epochs and not is_cut
    if summary.get("target/reached"):
        rule = f"must be beyond the initial model's {target.metric}, {outcome.rows[0][target.metric]:.4g}"
        require(summary["stat/epochs_to_target"] > 0, target.setting, rule, target.level)
    if failure is not None:
        return Result(error=scrubbed(str(failure)), is_refused=isinstance(failure, UserError))
    is_confirmed = target.is_confirmed(outcome.rows[0], outcome.probes)
    if summary.get("target/lost") and (is_confirmed or is_spent):
        return Result(error=f"the run reached {target} and did not hold it: choose an easier target, or a larger batch")
    if summary.get("target/reached") and not summary.get("target/lost"):
        found = Result(summary["stat/epochs_to_target"], summary["target/time_s"], 0.0, summary["progress/epoch"])
        return replace(found, is_cut_short=not (is_confirmed or is_spent))
    left = max(0.0, target.gap(outcome.rows[-1])) / target.gap(outcome.rows[0])
    return Result(left=left, spent_epochs=math.inf if is_spent else setup.stop_epochs)


def why_missed(found: Tuned, setup: Setup) -> str:
    """Return why a search has found nothing, and what may help."""
    first = found.best.first
    rates = found.best.tried
    if first.error:
        return first.error if first.is_refused else f"every trial failed: {first.error}"
    tried = f"no learning rate from {min(rates):g} to {max(rates):g} reached {setup.settings.target} with every seed"
    if not first.reached and first.left >= 1:
        return f"{tried}, or came closer than the initial model: check the target, the model and its loss"
    closest = f"{found.best.rate:g} came closest" + ("" if first.reached else f", {1 - first.left:.0%} of the way")
    return f"{tried}; {closest}: choose an easier target, or a larger budget.epochs"


def find_tuned_baseline(setup: Setup, index: RunIndex, progress: Progress) -> Setup:
    """Return the tuned baseline of a run, with the run's seed. It is tuned first if the index does not have it.

    Raises:
        UserError: if the run has no target, or no sequential run reaches it.
    """
    if reason := why_not_tunable(setup):
        raise UserError(f"baseline=tuned cannot be set, since {reason}")
    origin = _make_origin(setup)
    setup = _enlarge_budget(setup)
    record = index.find(origin.key)
    if record is not None and not origin.dependencies.changed(record):
        config = record.manifest()["config"]
        settings = ((BATCH, config["algorithm"]["batch_size"]), (RATE, config["algorithm"]["learning_rate"]))
        return make_final_baseline(setup, settings, setup.settings.seed, config["stop_epochs"])
    found = _tune_baseline(setup, progress)
    if found.time_s == math.inf:
        raise UserError(f"baseline=tuned has no result: {why_missed(found, setup)}")
    baseline = make_final_baseline(setup, found.settings, setup.settings.seed, RESERVE * found.best.epochs)
    record = measure_baseline(baseline, index, progress)[1]
    if record is not None:
        remember_baseline(setup, record)
    return baseline


def tune_baseline_once(setup: Setup, index: RunIndex, progress: Progress, kept: KeptBaselines) -> Setup | None:
    """Return the result of `find_tuned_baseline`; None if the run has its baseline already, or cannot have one."""
    if kept.get("baseline") is not None or kept.why_incomparable:
        return None
    if kept.tries("baseline"):
        kept.keep("baseline", Reference.left_out("a resume does not tune it again"))
        return None
    if not why_not_tunable(setup) and (reason := why_no_room(make_baseline(setup))):
        kept.keep("baseline", Reference.without_room(reason))
        return None
    kept.begin("baseline")
    return find_tuned_baseline(setup, index, progress)


def make_final_baseline(setup: Setup, settings: Settings, seed: int, stop_epochs: float) -> Setup:
    """Return the sequential run with tuned settings that other runs are compared with."""
    return stop_at_target(make_baseline_with(setup, settings), seed, stop_epochs)


def remember_baseline(setup: Setup, record: Record) -> None:
    """Add a run of `make_final_baseline` to the index, as the tuned baseline of all runs like `setup`."""
    RunIndex(Path(setup.settings.runs_dir)).add(_make_origin(setup).key, record)


def summarize_tuning(setup: Setup) -> Summary:
    """Return summary entries that say whether the baseline is tuned and, if not, the command that tunes it."""
    if setup.settings.baseline == "tuned":
        return {"speedup/baseline_tuned": True}
    if setup.settings.baseline not in FOUND or why_not_tunable(setup):
        return {}
    folders = [f"--config-dir={shown(Path(each))}" for each in setup.invocation.config_dirs]
    budget = ("budget.seconds", "budget.until_target") if why_length_matters(setup) else ("budget.",)
    left_out = (*budget, "baseline=", "resume=", "checkpoint.", "faults.")
    settings = [
        each for each in merge_overrides(setup.invocation.overrides, []) if not each.lstrip("+").startswith(left_out)
    ]
    if lacks_length(setup) and not why_length_matters(setup):
        settings.append("budget.until_target=true")
    return {
        "speedup/baseline_tuned": False,
        "speedup/tune_command": f"{typed('tune')} {shlex.join([*folders, *settings])}".strip(),
    }


def _enlarge_budget(setup: Setup) -> Setup:
    """Return the setup with a larger budget for tuning its baseline, since a larger batch may need more epochs."""
    epochs = setup.epochs if why_length_matters(setup) else min(MOST_EPOCHS, ROOM * setup.epochs)
    if setup.settings.budget.limits_samples:
        epochs = max(epochs, setup.epochs)
    return replace(setup, settings=replace(setup.settings, budget=Budget(epochs, setup.settings.budget.observations)))


def _tune_baseline(setup: Setup, progress: Progress) -> Tuned:
    with progress.phase("tuning the baseline first", None, of="trials", rate="") as update:
        done = 0

        def run(trial: Trial) -> Result:
            nonlocal done
            done = done + 1
            update(done)
            try:
                own = make_baseline_with(setup, trial.settings)
            except UserError as error:
                return Result(error=scrubbed(str(error)), is_refused=True)
            return try_setup(own, trial.seed, trial.stop_epochs)

        return driven(tuned(pose_baseline_question(setup, "", "")), lambda trials: [*map(run, trials)])


def _make_origin(setup: Setup) -> Origin:
    """Return the `Origin` of a run's tuned baseline. The budget counts only if the schedule depends on it."""
    found = make_baseline(setup)
    found = replace(
        found, algorithm=replace(found.algorithm, learning_rate=1.0, batch_size=1 if _runs_kernel(found) else 2)
    )
    budget = Budget(keep_one_worker(setup).epochs if why_length_matters(found) else 1.0, 1)
    origin = Origin(replace(found, settings=replace(found.settings, seed=0, budget=budget)))
    origin.key = key({"tuned": origin.key})
    return origin


def _runs_kernel(setup: Setup) -> bool:
    return setup.algorithm.releases_gil(setup.problem)
