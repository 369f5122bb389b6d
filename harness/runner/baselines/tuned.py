"""Tunes the sequential baseline for `baseline=tuned`.

A tuned baseline is stored in the index under a second key, which omits its learning rate, batch size and seed.
"""

import math
from dataclasses import replace
from pathlib import Path

from harness.budget import Budget
from harness.environment.claims import claim
from harness.environment.hidden import scrubbed
from harness.errors import UserError, require
from harness.problems.single_samples import count_least_samples, try_collate_fn
from harness.records.baselines import Reference
from harness.records.index import RunIndex, key
from harness.records.record import Record
from harness.runner.baselines.kept import KeptBaselines
from harness.runner.baselines.origin import Origin
from harness.runner.baselines.setups import keep_one_worker, make_matching_baseline
from harness.runner.baselines.size import why_no_room
from harness.runner.baselines.training import measure_baseline
from harness.runner.baselines.trials import (
    MOST_EPOCHS,
    compute_step_epochs,
    stop_at_target,
    try_setup,
    why_missed,
    why_not_tunable,
)
from harness.runner.checks.budget import why_length_matters
from harness.runner.scaling import Scaling
from harness.runner.setup import Setup
from harness.terminal.progress import Progress
from harness.tuning.settings import Question, tuned
from harness.tuning.trials import BATCH, RATE, Result, Search, Settings, Trial, driven

RESERVE = 5.0  # a tuned run with a fresh seed gets this multiple of its trials' epochs
ROOM = 20.0  # the trials that tune a run's baseline get at most this multiple of the run's epochs


def make_baseline_with(setup: Setup, settings: Settings) -> Setup:
    """Return the sequential baseline of a run, with another learning rate and batch size.

    Raises:
        UserError: if the batch is larger than the training set.
    """
    baseline = make_matching_baseline(setup)
    values = dict(settings)
    size = int(values.get(BATCH, baseline.algorithm.batch_size))
    require(size <= setup.problem.num_samples, BATCH, "must be at most the size of the training set", size)
    # A batch size of 1 selects the problem's native kernel. A baseline that does not run it must not be tuned into it.
    smallest_without_kernel = 1 if setup.problem.kernel is None else 2
    if size == 1:
        try_collate_fn(setup.problem)
    smallest = 1 if _runs_kernel(baseline) else max(count_least_samples(setup.problem), smallest_without_kernel)
    require(size >= min(smallest, baseline.algorithm.batch_size), BATCH, f"must be at least {smallest}", size)
    return replace(baseline, algorithm=replace(baseline.algorithm, learning_rate=values[RATE], batch_size=size))


def pose_baseline_question(setup: Setup, case: object, cheap_case: object) -> Question:
    """Return the `Question` that says which settings of a baseline to tune. A native kernel keeps a batch size of 1."""
    baseline = make_matching_baseline(setup)
    size = min(baseline.step_samples, setup.problem.num_samples)
    also_tuned = () if _runs_kernel(baseline) else ((BATCH, size),)  # pairs of a setting and the value to start from
    return Question(case, cheap_case, baseline.algorithm.learning_rate, also_tuned, compute_step_epochs(baseline))


def find_tuned_baseline(setup: Setup, index: RunIndex, progress: Progress) -> Setup:
    """Return the tuned baseline of a run, with the run's seed. It is tuned first if the index does not have it.

    Raises:
        UserError: if the run cannot be tuned, or no sequential run reaches its target.
    """
    if reason := why_not_tunable(setup):
        raise UserError(f"baseline=tuned cannot be set, since {reason}")
    target = setup.settings.target
    require(target.level is not None, target.setting, "must be set, or taken by `take_target`", target.level)
    origin = make_origin(setup)
    setup = _enlarge_budget(setup)
    record = index.find(origin.key)
    if record is not None and not origin.dependencies.changed(record):
        config = record.manifest()["config"]
        settings = ((BATCH, config["algorithm"]["batch_size"]), (RATE, config["algorithm"]["learning_rate"]))
        return make_final_baseline(setup, settings, setup.settings.seed, config["stop_epochs"])
    search = tuned(pose_baseline_question(setup, case="", cheap_case=""))  # the trials need no key for their one case
    tuning = run_baseline_search(search, setup, progress, "tuning the baseline first")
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


def run_baseline_search[Found](search: Search[Found], setup: Setup, progress: Progress, label: str) -> Found:
    """Run the trials of a search on a run's sequential baseline, one after the other, and return what it has found."""
    with progress.phase(label, None, of="trials", rate="") as update:
        done = 0

        def run(trial: Trial) -> Result:
            nonlocal done
            done = done + 1
            update(done)
            try:
                baseline = make_baseline_with(setup, trial.settings)
            except UserError as error:
                return Result(error=scrubbed(str(error)), is_refused=True)
            return try_setup(baseline, trial.seed, trial.stop_epochs)

        return driven(search, lambda trials: list(map(run, trials)))  # the search yields trials and gets their results


def make_origin(setup: Setup) -> Origin:
    """Return the `Origin` of a tuned baseline. Its key has the budget only if the schedule depends on that."""
    baseline = make_matching_baseline(setup)
    batch_size = 1 if _runs_kernel(baseline) else 2  # fixed values keep the tuned rate and batch out of the key
    baseline = replace(baseline, algorithm=replace(baseline.algorithm, learning_rate=1.0, batch_size=batch_size))
    budget = Budget(keep_one_worker(setup).epochs if why_length_matters(baseline) else 1.0, observations=1)
    baseline = replace(baseline, scaling=Scaling())  # the best settings do not depend on a twin's measured speed
    origin = Origin(replace(baseline, settings=replace(baseline.settings, seed=0, budget=budget)))
    origin.key = key({"tuned": origin.key})
    return origin


def _runs_kernel(setup: Setup) -> bool:
    return setup.algorithm.releases_gil(setup.problem)
