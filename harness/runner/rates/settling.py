"""Gives a checked run the learning rates that `defaults/rate.py` has left to trials, with its target and its budget.

A resumed run has the rates of its manifest. A sweep keeps those of each row in a file `rate-*.json`, so that all seeds
of the row have the same ones, even if they are added by a later release.
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from omegaconf import DictConfig, OmegaConf

from harness.environment.claims import claim
from harness.errors import UserError
from harness.records.index import key
from harness.records.record import Record
from harness.runner.baselines.setups import FOUND
from harness.runner.baselines.taken_target import find_shared_learning, set_target
from harness.runner.building.components import build_tracking
from harness.runner.check import check_setup
from harness.runner.checks.budget import check_early_end
from harness.runner.defaults.keys import EPOCHS, RATE
from harness.runner.found_rates import SEARCHED, FoundRates
from harness.runner.rates.kept import write_fields
from harness.runner.rates.search import RunSearch
from harness.runner.rates.trials import SearchFailed
from harness.runner.setup import Setup
from harness.settings.arguments import read_setting_key
from harness.settings.defaults import REPLACES
from harness.settings.folders import shown
from harness.terminal.progress import Progress
from harness.tuning.level import Learning


def settle_rates_(config: DictConfig, setup: Setup, progress: Progress, resumes: bool = False) -> Setup:
    """Return the setup with its final learning rate and budget, and write these into its configuration.

    Raises:
        UserError: if a sweep's file of rates is damaged.
    """
    if resumes:
        return _restore_rates(setup)
    if not setup.needs_rate_trials:
        return setup
    try:
        rates, learning = _find_for_row(config, setup, progress)
    except SearchFailed as failure:  # the run reports a fault of its own, and the next command searches again
        progress.say(f"note: {RATE}={setup.algorithm.learning_rate:g} stays, since the trials have failed: {failure}")
        return _check_early_end(setup.without_rate_trials())
    if learning is not None:
        setup = set_target(setup, learning)
    if line := _describe_rates(setup, rates):
        progress.say(f"note: {line}")
    setup = _check_early_end(setup)
    budget = setup.settings.budget
    if rates.epochs is not None:
        if rates.epochs > setup.epochs:
            note = f"{EPOCHS}={rates.epochs:g}{REPLACES}the best trial has needed about half of that to the target"
            setup = replace(setup, suited={**setup.suited, EPOCHS: note})
        budget = replace(budget, epochs=rates.epochs)
        OmegaConf.update(config, EPOCHS, rates.epochs)
    if rates.rate != setup.algorithm.learning_rate:
        OmegaConf.update(config, RATE, rates.rate)
        setup = replace(setup, suited={**setup.suited, RATE: ""})
    algorithm = replace(setup.algorithm, learning_rate=rates.rate)
    setup = replace(setup, algorithm=algorithm, settings=replace(setup.settings, budget=budget), found_rates=rates)
    has_stale_tracking = any(f"${{{name}}}" in str(config.tracking) for name in (RATE, EPOCHS))
    return replace(setup, tracking=build_tracking(config)) if has_stale_tracking else setup


def renew_notes(setup: Setup, notes: Sequence[str]) -> list[str]:
    """Return the notes of a run whose budget has grown since its checks, in place of those on its earlier budget."""
    _, renewed = check_setup(setup)
    return list(dict.fromkeys([*(note for note in notes if "budget." not in note), *renewed]))


def _check_early_end(setup: Setup) -> Setup:
    """Refuse a run that is to end at its target, if its search has taken none."""
    check_early_end(setup.without_rate_trials(), obstacle="")
    return setup


def _describe_rates(setup: Setup, rates: FoundRates) -> str:
    """Return the line that says which rate the trials have found; "" if the run has the rate that it was given."""
    rate = f"{RATE}={rates.rate:g}"
    if setup.rate_source != "search":
        unstable = f"{rate}, since stale updates make your rate of {rates.baseline_rate:g} unstable"
        return unstable if rates.rate != rates.baseline_rate else ""
    if rates.is_brief:
        return f"a few short trials have chosen {rate}"
    of_baseline = f" for the run, and {rates.baseline_rate:g} for its baseline"
    return f"trials have chosen {rate}{of_baseline if setup.settings.baseline in FOUND else ''}"


def _restore_rates(setup: Setup) -> Setup:
    """Return a resumed run with the result of its search. Its own rate and budget are among its stored settings."""
    stored = Record(setup.invocation.directory).manifest().get(SEARCHED)
    return setup.without_rate_trials() if stored is None else replace(setup, found_rates=FoundRates(**stored))


def _find_for_row(config: DictConfig, setup: Setup, progress: Progress) -> tuple[FoundRates, Learning | None]:
    """Return the rates and the source of the target that a sweep's row has kept, or else search them."""
    sweep = setup.invocation.sweep
    if not sweep:
        return _search(config, setup, progress)
    row = sorted(word for word in setup.invocation.overrides if read_setting_key(word) != "seed")
    file = Path(sweep.directory, f"rate-{key({'row': row})}.json")
    with claim(str(file)):  # a lock, since another seed may be searching now
        if file.exists():
            return _read_row(file)
        rates, learning = _search(config, setup, progress)
        write_fields(file, {SEARCHED: vars(rates), "learning": learning and vars(learning)})
        return rates, learning


def _read_row(file: Path) -> tuple[FoundRates, Learning | None]:
    try:
        content = json.loads(file.read_text(encoding="utf-8"))
        return FoundRates(**content[SEARCHED]), content["learning"] and Learning(**content["learning"])
    except (KeyError, OSError, TypeError, ValueError) as error:
        fix = "restore it from a copy, or delete it, so that the sweep searches that rate again"
        raise UserError(f"{shown(file)} cannot be read: {fix}") from error


def _search(config: DictConfig, setup: Setup, progress: Progress) -> tuple[FoundRates, Learning | None]:
    search = RunSearch(setup, progress)
    if setup.rate_source != "search":
        return search.lower_rate(), None
    learning = None
    if setup.settings.target.level is None:
        seeded_problem = str(config.problem) if "${seed}" in str(config.problem) else ""
        learning = find_shared_learning(setup, search.find_learning, seeded_problem)
    with_target = setup if learning is None else set_target(setup, learning)
    return search.find_rates(with_target.settings.target), learning
