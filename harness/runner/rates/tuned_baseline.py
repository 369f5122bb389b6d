"""Tunes the sequential baseline for `baseline=tuned`.

A tuned baseline is stored in the index under a second key, which omits its learning rate, batch size and seed.
"""

import math
from dataclasses import replace
from pathlib import Path

from harness.budget import Budget
from harness.environment.claims import claim
from harness.errors import UserError, require
from harness.records.baselines import Reference
from harness.records.index import RunIndex, key
from harness.records.record import Record
from harness.runner.baselines.kept import KeptBaselines
from harness.runner.baselines.origin import Origin
from harness.runner.baselines.setups import keep_one_worker, make_matching_baseline
from harness.runner.baselines.size import why_no_room
from harness.runner.baselines.training import measure_baseline
from harness.runner.checks.budget import why_length_matters
from harness.runner.rates.questions import count_budget_epochs, make_start, pose_baseline_question, runs_kernel
from harness.runner.rates.running import (
    MOST_EPOCHS,
    apply_settings,
    stop_at_target,
    why_missed,
    why_not_tunable,
)
from harness.runner.rates.trials import Trials, load_own_data
from harness.runner.scaling import Scaling
from harness.runner.setup import Setup
from harness.terminal.progress import Progress
from harness.tuning.ladder import Ladder
from harness.tuning.settings import Tuned, tune_settings
from harness.tuning.trials import BATCH, RATE, Settings

RESERVE = 5.0  # a tuned run with a fresh seed gets this multiple of its trials' epochs
TUNING_BUDGETS = 3.0  # the trials that refine the rate are expected to take this multiple of the run's budget
ROOM = 20.0  # the trials that tune a run's baseline get at most this multiple of the run's epochs


def make_baseline_with(setup: Setup, settings: Settings) -> Setup:
    """Return the sequential baseline of a run, with another learning rate and batch size; see `apply_settings`."""
    return apply_settings(make_matching_baseline(setup), settings)


def find_tuned_baseline(setup: Setup, index: RunIndex, progress: Progress) -> Setup:
    """Return the tuned baseline of a run, with the run's seed. It is tuned first if the index does not have it.

    Raises:
        UserError: if the run cannot be tuned, or no sequential run reaches its target.
    """
    if reason := why_not_tunable(setup):
        raise UserError(f"baseline=tuned cannot be set, since {reason}")
    target = setup.settings.target
    require(target.level is not None, target.setting, "must be set, or taken by `settle_search_`", target.level)
    origin = make_origin(setup)
    record = index.find(origin.key)
    if record is not None and not origin.dependencies.changed(record):
        config = record.manifest()["config"]
        settings = ((BATCH, config["algorithm"]["batch_size"]), (RATE, config["algorithm"]["learning_rate"]))
        return make_final_baseline(_enlarge_budget(setup), settings, setup.settings.seed, config["stop_epochs"])
    tuning = _tune_baseline(setup, progress)
    setup = _enlarge_budget(setup)
    if tuning.time_s == math.inf:
        raise UserError(f"baseline=tuned has no result: {why_missed(tuning, setup)}")
    baseline = make_final_baseline(setup, tuning.settings, setup.settings.seed, RESERVE * tuning.best.epochs)
    _, record = measure_baseline(baseline, index, progress)
    if record is not None:
        remember_baseline(setup, record)
    return baseline


def tune_baseline_once(setup: Setup, index: RunIndex, progress: Progress, kept: KeptBaselines) -> Setup | None:
    """Return the tuned baseline; None if a resumed run has kept it or was cut short in it, or if none can be had."""
    if kept.get("baseline") is not None or kept.why_incomparable:
        return None
    if kept.tries("baseline"):
        kept.keep("baseline", Reference.left_out("a resume does not tune it again"))
        return None
    if not why_not_tunable(setup) and (reason := why_no_room(make_matching_baseline(setup))):
        kept.keep("baseline", Reference.without_room(reason))
        return None
    kept.begin("baseline")
    with claim(make_origin(setup).key):  # a lock, since another job may be tuning it now
        return find_tuned_baseline(setup, index, progress)


def make_final_baseline(setup: Setup, settings: Settings, seed: int, stop_epochs: float) -> Setup:
    """Return the sequential run with tuned settings that other runs are compared with."""
    return stop_at_target(make_baseline_with(setup, settings), seed, stop_epochs)


def remember_baseline(setup: Setup, record: Record) -> None:
    """Add a run of `make_final_baseline` to the index, as the tuned baseline of all runs like `setup`."""
    RunIndex(Path(setup.settings.runs_dir)).add(make_origin(setup).key, record)


def _enlarge_budget(setup: Setup) -> Setup:
    """Return the setup with a larger budget for tuning its baseline, since a larger batch may need more epochs."""
    epochs = setup.epochs if why_length_matters(setup) else min(MOST_EPOCHS, ROOM * setup.epochs)
    if setup.settings.budget.limits_samples:
        epochs = max(epochs, setup.epochs)
    return replace(setup, settings=replace(setup.settings, budget=Budget(epochs, setup.settings.budget.observations)))


def _tune_baseline(setup: Setup, progress: Progress) -> Tuned:
    """Climb the ladder of a run's baseline as a tuning does. It shares the trials of the run's own search."""
    setup = load_own_data(setup)
    budget_samples = count_budget_epochs(setup) * setup.problem.num_samples
    trials = Trials(setup, progress, TUNING_BUDGETS * budget_samples, budget_samples, goal="the tuned baseline")
    baseline = make_matching_baseline(setup)
    question = pose_baseline_question(baseline, trials.add_timed_case(baseline), trials.add_case(baseline))
    question = replace(question, epochs=count_budget_epochs(setup))
    most_epochs = _enlarge_budget(setup).epochs
    ladder = Ladder(make_start(question, setup.settings.target), most_epochs, most_epochs)
    with trials.show_progress():
        return trials.run(tune_settings(ladder, question, question), setup.settings.target)


def make_origin(setup: Setup) -> Origin:
    """Return the `Origin` of a tuned baseline. Its key has the budget only if the schedule depends on that."""
    baseline = make_matching_baseline(setup)
    batch_size = 1 if runs_kernel(baseline) else 2  # fixed values keep the tuned rate and batch out of the key
    baseline = replace(baseline, algorithm=replace(baseline.algorithm, learning_rate=1.0, batch_size=batch_size))
    budget = Budget(keep_one_worker(setup).epochs if why_length_matters(baseline) else 1.0, observations=1)
    baseline = replace(baseline, scaling=Scaling())  # the best settings do not depend on a twin's measured speed
    origin = Origin(replace(baseline, settings=replace(baseline.settings, seed=0, budget=budget)))
    origin.key = key({"tuned": origin.key})
    return origin
