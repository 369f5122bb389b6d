"""Runs and scores the trials of a tuning. Both `baseline=tuned` and `twinclock tune` use them."""

import math
from collections.abc import Callable
from dataclasses import replace

from rich.console import Console

from harness.budget import USUAL_EPOCHS, USUAL_OBSERVATIONS, Budget
from harness.environment.hidden import scrubbed
from harness.errors import Diverged, TwinclockError, UserError, require
from harness.records.outcome import Outcome
from harness.runner.checks.budget import why_length_matters, why_no_early_end
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.setup import Setup
from harness.target import GIVEN_UP, Target
from harness.terminal.progress import Progress
from harness.tuning.level import read_halfway
from harness.tuning.settings import Tuned
from harness.tuning.trials import Result

MOST_EPOCHS = 200.0  # the length of the longest trial, unless the user has set a budget
TRIAL_OBSERVATIONS = 2  # the rows in a trial's history
# A short trial without a target has fewer evaluations, which would otherwise outlast its steps. Their number is even.
STEPS_PER_OBSERVATION = 8
FEWEST_OBSERVATIONS = 4


def why_not_tunable(setup: Setup) -> str:
    """Return why a run cannot be tuned for its time to the target; "" if it can."""
    name = f"algorithm={setup.choices['algorithm']}"
    target = setup.settings.target
    reasons = {
        f"{name} trains no model, or several: choose another algorithm": setup.algorithm.compared_with != "sgd",
        "target.resolution is null: leave it out": target.resolution is None,
        "hardware=torchrun has ranks for one run only: use hardware=cpu or gpus": setup.hardware.joins_world,
    }
    return next((reason for reason, holds in reasons.items() if holds), "")


def stop_at_target(setup: Setup, seed: int, stop_epochs: float, observations: int | None = None) -> Setup:
    """Return a setup that ends once its crossing of the target is decided, or after `stop_epochs`.

    A run that cannot end early uses its budget. A default budget becomes `MOST_EPOCHS`, unless the schedule needs it.
    """
    budget = setup.settings.budget
    # A server that does not declare its state may expect a fixed number of messages, and would wait for ever after an
    # early end. So such a run ends early only if the user has asked for that.
    may_count_messages = setup.algorithm.servers() and not (setup.algorithm.tracks_state or budget.until_target)
    can_end = not (may_count_messages or why_no_early_end(setup))
    is_typed = any(override.lstrip("+").startswith("budget.epochs=") for override in setup.invocation.overrides)
    is_set_by_rule = "budget.epochs" in setup.suited  # a rule has fitted the default to the chosen options
    has_default_epochs = is_set_by_rule or (budget.epochs == USUAL_EPOCHS and not is_typed)
    is_default = has_default_epochs and budget.steps is None and budget.tokens is None and budget.rounds is None
    keeps_budget = budget.limits_samples and (not is_default or bool(why_length_matters(setup)))
    epochs = setup.epochs if keeps_budget else MOST_EPOCHS
    if not can_end and not why_length_matters(setup):
        epochs = min(epochs, stop_epochs)
    budget = Budget(epochs, observations or budget.observations, until_target=can_end)
    return replace(setup, settings=replace(setup.settings, budget=budget, seed=seed), stop_epochs=stop_epochs)


def use_whole_budget(setup: Setup, seed: int, epochs: float) -> Setup:
    """Return a setup that trains for some epochs without an early end, as the trials that find a target do."""
    steps = round(epochs / compute_step_epochs(setup))
    observations = min(USUAL_OBSERVATIONS, max(FEWEST_OBSERVATIONS, 2 * (steps // (2 * STEPS_PER_OBSERVATION))))
    return replace(setup, settings=replace(setup.settings, budget=Budget(epochs, observations), seed=seed))


def compute_step_epochs(setup: Setup) -> float:
    """Return the epochs between two possible snapshots of the model."""
    return setup.stride / setup.problem.num_samples


def try_setup(setup: Setup, seed: int, stop_epochs: float, watch: Callable[[int], None] | None = None) -> Result:
    """Run one trial, without a record. `watch` receives its progress; see `execute_run`."""
    if setup.settings.target.level is None:
        setup = use_whole_budget(setup, seed, stop_epochs)
    else:
        setup = stop_at_target(setup, seed, stop_epochs, TRIAL_OBSERVATIONS)
    return run_and_score(setup, watch)


def run_and_score(setup: Setup, watch: Callable[[int], None] | None = None) -> Result:
    """Run a setup as it is, without a record or any output, and return its result as a trial."""
    quiet = Progress(Console(quiet=True))
    return score_trial(setup, execute_setup(setup, describe_run(setup, {}, None), "", quiet, watch=watch))


def score_trial(setup: Setup, outcome: Outcome) -> Result:
    """Return the result of a trial: its time to the target or the gap that is left, or else how far it has come.

    Raises:
        KeyboardInterrupt: if an interrupt has ended the trial.
        UserError: if the initial model meets the target.
    """
    summary = outcome.summary
    failure = outcome.failure
    target = setup.settings.target
    if failure is not None and not isinstance(failure, TwinclockError):
        raise failure
    if summary.get("target/reached"):
        rule = f"must be beyond the initial model's {target.metric}, {outcome.rows[0][target.metric]:.4g}"
        rule += f" (set target.mode={'min if it should fall' if target.rises else 'max if it should rise'})"
        require(summary["stat/epochs_to_target"] > 0, target.setting, rule, target.level)
    if failure is not None:
        has_crashed = not isinstance(failure, Diverged)
        return Result(error=scrubbed(str(failure)), is_refused=isinstance(failure, UserError), has_crashed=has_crashed)
    if target.level is None:
        return _score_learning(outcome, target)
    is_confirmed = target.is_confirmed(outcome.rows[0], outcome.probes)  # later evaluations cannot move the crossing
    # For a trial that cannot end early, `stop_at_target` cuts the budget itself to `stop_epochs`.
    has_cut_budget = not setup.settings.budget.until_target and setup.epochs == setup.stop_epochs
    had_whole_budget = setup.stop_epochs >= setup.epochs and not has_cut_budget
    is_final = had_whole_budget or GIVEN_UP in summary  # a trial with a later `stop_epochs` would get no further
    if summary.get("target/lost") and (is_confirmed or is_final):
        return Result(error=f"the run reached {target} and did not hold it: choose an easier target, or a larger batch")
    if summary.get("target/reached"):
        reached = Result(epochs=summary["stat/epochs_to_target"], time_s=summary["target/time_s"], left=0.0)
        return replace(reached, spent_epochs=summary["progress/epoch"], is_cut_short=not (is_confirmed or is_final))
    gap_frac = max(0.0, target.gap(outcome.rows[-1])) / target.gap(outcome.rows[0])
    return Result(left=gap_frac, spent_epochs=math.inf if is_final else setup.stop_epochs)


def _score_learning(outcome: Outcome, target: Target) -> Result:
    """Return the result of a trial without a target. It has no values if the run has not used its whole budget."""
    curve = [row for row in outcome.rows if target.metric in row]
    values = [row[target.metric] for row in curve]
    if GIVEN_UP in outcome.summary or not values or not all(map(math.isfinite, values)):
        return Result()
    samples = [row["progress/sample"] for row in curve]
    return Result(initial=values[0], halfway=read_halfway(samples, values, target.rises))


def why_missed(found: Tuned, setup: Setup) -> str:
    """Return why the tuning `found` has no settings that reach the target, and what may help."""
    first = found.best.first  # the result of the best settings with the first seed
    rates = found.best.tried
    if first.error:
        return first.error if first.is_refused else f"every trial failed: {first.error}"
    tried = f"no learning rate from {min(rates):g} to {max(rates):g} reached {setup.settings.target} with every seed"
    if not first.reached and first.left >= 1:
        return f"{tried}, or came closer than the initial model: check the target, the model and its loss"
    closest = f"{found.best.rate:g} came closest" + ("" if first.reached else f", {1 - first.left:.0%} of the way")
    fix = "choose an easier target, or a larger budget.epochs"
    if setup.taken_from is not None:  # a larger budget alone would make the target harder
        fix += f" with {setup.taken_from.format_override(setup.settings.target)}"
    return f"{tried}; {closest}: {fix}"
