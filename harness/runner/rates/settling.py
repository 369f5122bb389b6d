"""Gives a checked run the rates, the batches, the target and the budget that the defaults have left to trials.

A resumed run has those of its manifest. A sweep keeps those of each row in a file `rate-*.json`, so that all seeds of
the row have the same ones, even if they are added by a later release.
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, OmegaConf

from harness.records.record import Record
from harness.runner.baselines.setups import FOUND, make_matching_baseline
from harness.runner.baselines.size import why_no_room
from harness.runner.building.components import build_tracking
from harness.runner.check import check_setup
from harness.runner.checks.budget import check_early_end, why_length_matters
from harness.runner.defaults.keys import BATCH, EPOCHS, METRIC, RATE, UNTIL_TARGET
from harness.runner.found_rates import SEARCHED, FoundRates
from harness.runner.rates import in_sweeps, price, search
from harness.runner.rates.questions import count_budget_epochs, has_ignored_rate
from harness.runner.rates.running import why_not_tunable
from harness.runner.rates.taken_target import list_target_notes, parse_learning, set_target
from harness.runner.rates.trials import NoMachine, Trials, load_own_data
from harness.runner.setup import Setup
from harness.settings.defaults import REPLACES
from harness.terminal.progress import Progress
from harness.tuning.level import Learning, TrialsCrash

type Answer = tuple[FoundRates | None, Learning | None]


def settle_search_(
    config: DictConfig, setup: Setup, notes: Sequence[str], progress: Progress, resumes: bool = False
) -> tuple[Setup, list[str]]:
    """Return the setup with its final settings, and the notes of its checks for these. Write them into `config` too.

    Raises:
        UserError: if no learning rate improves the model, or if a sweep's file of rates is damaged.
    """
    if resumes:
        setup = _restore_answer(setup)
    elif setup.needs_rate_trials and has_ignored_rate(setup):  # the user has given the scheduler its rates
        setup = replace(setup, rate_source="user", needs_rate_trials=False)
    elif setup.needs_rate_trials and search.is_too_short(setup):
        setup = _keep_rate(setup, f"the budget has fewer than {search.FEWEST_STEPS} steps", progress)
    searches_rate = setup.needs_rate_trials and not resumes
    if searches_rate or _needs_tuned_target(setup):
        checked = load_own_data(in_sweeps.take_common_problem(config, setup))
        try:
            setup = _apply_answer_(config, setup, *_find_answer(config, checked, progress, searches_rate))
        except (NoMachine, TrialsCrash) as failure:  # the run reports a fault of its own, and the next command searches
            setup = _keep_rate(setup, failure, progress)
        if searches_rate and setup.found_rates is not None and (line := _describe_rates(setup, setup.found_rates)):
            progress.say(f"note: {line}")
        if _has_other_notes(setup, checked):
            test_target = {"has_test_target": setup.problem.has_test_target}
            notes = _renew_notes(replace(setup, problem=checked.problem.with_findings(test_target)), notes)
    if not resumes:
        check_early_end(setup.without_rate_trials(), obstacle="")  # a search may have taken no target to end at
    return setup, [*notes, *list_target_notes(setup)]


def _keep_rate(setup: Setup, cause: str | Exception, progress: Progress) -> Setup:
    """Return a run without trials. Say why, unless the user has given its rate and no trial has crashed."""
    if setup.rate_source == "search" or isinstance(cause, TrialsCrash):
        progress.say(f"note: {RATE}={setup.algorithm.learning_rate:g} stays, since {cause}")
    return setup.without_rate_trials()


def _has_other_notes(setup: Setup, checked: Setup) -> bool:
    """Return whether a search has changed a setting on which the notes of the checks may depend."""
    return any(setup.suited.get(name) != checked.suited.get(name) for name in (BATCH, EPOCHS, METRIC, UNTIL_TARGET))


def _renew_notes(setup: Setup, notes: Sequence[str]) -> list[str]:
    """Return the notes of a run's checks, with new ones in place of those on its earlier budget and batch."""
    _, renewed = check_setup(setup)
    kept = [note for note in notes if "budget." not in note and BATCH not in note]
    return list(dict.fromkeys([*kept, *renewed]))


def _needs_tuned_target(setup: Setup) -> bool:
    """Return whether `baseline=tuned` has to take a target."""
    if setup.settings.baseline != "tuned" or setup.settings.target.level is not None:
        return False
    return not (why_not_tunable(setup) or why_no_room(make_matching_baseline(setup)))


def _restore_answer(setup: Setup) -> Setup:
    """Return a resumed run with its target and the result of its search. Its own rate is among its stored settings."""
    manifest = Record(setup.invocation.directory).manifest()
    stored = manifest.get(SEARCHED)
    setup = setup.without_rate_trials() if stored is None else replace(setup, found_rates=FoundRates(**stored))
    taken = manifest.get("taken_target")
    if setup.settings.target.level is None and taken and taken["metric"] == setup.settings.target.metric:
        learning = parse_learning(taken["learning"], setup)
        assert learning is not None
        return set_target(setup, learning)
    return setup


def _find_answer(config: DictConfig, setup: Setup, progress: Progress, searches_rate: bool) -> Answer:
    """Return the rates and the source of the target that the run's sweep has kept, or else search them."""
    folder = in_sweeps.find_task_folder(config, setup)
    trials = search.open_trials(setup, progress, in_sweeps.count_rows(folder))
    if folder is not None:
        trials.inputs.open_folder(folder)

    def find_fields() -> dict[str, Any]:
        rates, learning = _search(config, setup, trials, folder, searches_rate)
        return {SEARCHED: rates and vars(rates), "learning": learning and vars(learning)}

    def read_fields(fields: dict[str, Any]) -> Answer:
        return fields[SEARCHED] and FoundRates(**fields[SEARCHED]), parse_learning(fields["learning"], setup)

    with trials.show_progress():
        answer = in_sweeps.find_once(in_sweeps.find_row_file(setup, folder), read_fields, find_fields)
    if folder is not None:
        trials.inputs.add_files(folder)
    return answer


def _search(config: DictConfig, setup: Setup, trials: Trials, folder: Path | None, searches_rate: bool) -> Answer:
    climbs = searches_rate and setup.rate_source == "search" and not price.is_slow(setup, count_budget_epochs(setup))
    learning = None
    if setup.settings.target.level is None and (climbs or _needs_tuned_target(setup)):
        file = in_sweeps.find_target_file(config, setup, folder)
        take = partial(_take_learning, config, setup, trials, folder)
        learning = in_sweeps.find_once(file, partial(parse_learning, setup=setup), take)
    if not searches_rate:
        return None, learning
    if setup.rate_source != "search":
        return search.lower_rate(trials, setup), learning
    if not climbs:
        return search.try_briefly(trials, setup), learning
    return search.climb_ladder(trials, setup if learning is None else set_target(setup, learning)), learning


def _take_learning(config: DictConfig, setup: Setup, trials: Trials, folder: Path | None) -> dict[str, Any]:
    """Return the fields of the `Learning` that gives a run and the other jobs of its sweep their target."""
    if earlier := in_sweeps.read_indexed_learning(setup):
        return earlier
    rivals = [rival for rival in in_sweeps.list_rivals(config, setup, folder) if not search.is_too_short(rival)]
    return vars(search.take_learning(trials, setup, list(map(search.make_first_rung, rivals or [setup]))))


def _set_rates(setup: Setup, rates: FoundRates) -> Setup:
    """Return a setup with the rate, the batch and the budget of a search."""
    batch_size = rates.batch_size or setup.algorithm.batch_size
    algorithm = replace(setup.algorithm, learning_rate=rates.rate, batch_size=batch_size)
    budget = replace(setup.settings.budget, epochs=rates.epochs or setup.settings.budget.epochs)
    invocation = setup.invocation
    if rates.ends_at_target:
        budget = replace(budget, until_target=True)
        if not why_length_matters(setup):  # a printed command types the target, and is to end there too
            invocation = invocation.add_overrides([f"{UNTIL_TARGET}=true"])
    settings = replace(setup.settings, budget=budget)
    return replace(setup, algorithm=algorithm, settings=settings, invocation=invocation, found_rates=rates)


def _apply_answer_(config: DictConfig, setup: Setup, rates: FoundRates | None, learning: Learning | None) -> Setup:
    """Return the setup with the settings that a search has found, and write those that differ into `config`."""
    changes: dict[str, tuple[Any, str]] = {}  # the values that may differ, each with its reason or with ""
    if learning is not None:
        setup = set_target(setup, learning)
        changes[METRIC] = learning.metric, "the problem has a test set"
    if rates is not None:
        setup = _set_rates(setup, rates)
        changes[RATE] = rates.rate, ""
        changes[BATCH] = (
            setup.algorithm.batch_size,
            f"one worker is fastest with a batch of {rates.baseline_batch_size}",
        )
        changes[EPOCHS] = setup.settings.budget.epochs, "the trials show that the target needs a longer budget"
        changes[UNTIL_TARGET] = setup.settings.budget.until_target, "the speedup needs no further steps"
    suited = dict(setup.suited)
    for name, (value, reason) in changes.items():
        if value != OmegaConf.select(config, name):
            shown = f"{value:g}" if isinstance(value, float) else json.dumps(value).strip('"')
            suited[name] = reason and f"{name}={shown}{REPLACES}{reason}"
            OmegaConf.update(config, name, value)
    if rates is not None and rates.epochs is not None:  # the default's interpolation gives way to `until_target`
        OmegaConf.update(config, EPOCHS, rates.epochs)
    has_stale_tracking = any(f"${{{name}}}" in str(config.tracking) for name in changes)
    return replace(setup, suited=suited, tracking=build_tracking(config) if has_stale_tracking else setup.tracking)


def _describe_rates(setup: Setup, rates: FoundRates) -> str:
    """Return the line that says which rate the trials have found; "" if the run has the rate that it was given."""
    rate = f"{RATE}={rates.rate:g}"
    if setup.rate_source != "search":
        unstable = f"{rate}, since stale updates make your rate of {rates.baseline_rate:g} unstable"
        return unstable if rates.rate != rates.baseline_rate else ""
    if rates.is_brief:
        return f"a few short trials have chosen {rate}"
    of_run = f"{rate} {BATCH}={rates.batch_size}" if rates.batch_size else rate
    if setup.settings.baseline not in FOUND:
        return f"trials have chosen {of_run}"
    batch = f" with a batch of {rates.baseline_batch_size}" if rates.baseline_batch_size else ""
    return f"trials have chosen {of_run} for the run, and {rates.baseline_rate:g}{batch} for its baseline"
