"""Refuses budgets and targets that a run cannot honour. Errors name the setting."""

from harness.errors import UserError, require
from harness.runner.evaluation.live import EVERY_S
from harness.runner.evaluation.snapshots import Evaluator
from harness.runner.program.evaluation_place import choose_evaluation_device, find_obstacle_to_waiting
from harness.runner.setup import Setup
from harness.target import LOSS


def check_budget(setup: Setup) -> list[str]:
    """Refuse a target on a metric that the problem lacks, and a run that cannot end when its budget says so."""
    budget = setup.settings.budget
    check_units(setup)
    check_metric(setup, "target.metric", setup.settings.target.metric)
    _check_typed_loss(setup)
    if setup.settings.target.known_mode is None:
        unknown = f"target.metric={setup.settings.target.metric} does not state whether it should fall or rise"
        raise UserError(f"{unknown}: set target.mode=min or target.mode=max")
    if not budget.may_end_early:
        return []
    check_early_end(setup, why_no_early_end(setup))
    if not budget.limits_samples and (reason := why_length_matters(setup)):
        setting = _name_early_end(setup)
        raise UserError(f"{setting} leaves the number of samples open, and {reason}: set budget.epochs as well")
    return _note_late_stop(setup)


def _check_typed_loss(setup: Setup) -> None:
    """Refuse a typed `target.loss` that would be ignored, because the target's metric is no loss."""
    target = setup.settings.target
    is_typed = any(override.lstrip("+").startswith("target.loss=") for override in setup.invocation.overrides)
    if is_typed and target.loss is not None and target.level is None:
        unused = f"target.loss={target.loss:g} is only for a loss, and not for target.metric={target.metric}"
        raise UserError(f"{unused}: set target.value instead")


def check_units(setup: Setup) -> None:
    """Refuse a budget of tokens or rounds in a run that has none."""
    budget = setup.settings.budget
    _ = setup.epochs  # this refuses a budget of tokens if the samples have none
    if budget.rounds is not None and setup.preflight.rounds is None:
        lacks = f"counts the rounds of a federated server, and algorithm={setup.choices['algorithm']} has none"
        raise UserError(f"budget.rounds={budget.rounds} {lacks}: set budget.rounds=null, and use budget.steps")


def check_early_end(setup: Setup, obstacle: str) -> None:
    """Refuse a budget that may end a run early, if it lacks its target or if `obstacle` gives a reason against it."""
    target = setup.settings.target
    setting = _name_early_end(setup)
    lacks_level = target.level is None and setup.rate_source != "search"  # a search takes a target
    if setup.settings.budget.until_target and (lacks_level or target.resolution is None):
        lacking = target.setting if lacks_level else "target.resolution"
        raise UserError(f"{setting} needs {lacking}, which is null: set it, or use budget.epochs")
    if obstacle:
        raise UserError(f"{setting} cannot be set, since {obstacle}: use budget.epochs or budget.steps")


def _name_early_end(setup: Setup) -> str:
    budget = setup.settings.budget
    if budget.until_target:
        return "budget.until_target=true"
    return f"budget.patience={budget.patience}" if budget.seconds is None else f"budget.seconds={budget.seconds:g}"


def check_metric(setup: Setup, field: str, metric: str) -> None:
    """Refuse a setting that names a metric which the problem lacks."""
    if metric == LOSS:
        return
    seed = setup.settings.seed
    evaluator = Evaluator(setup.problem, seed, choose_evaluation_device(setup))
    metrics = evaluator.initial_metrics(setup.algorithm.seeds(seed))
    rule = f"must be a metric of problem={setup.choices['problem']}: use {', '.join(metrics)}"
    require(metric in metrics, field, rule, metric)


def _note_late_stop(setup: Setup) -> list[str]:
    """Return a note if real workers go on after `budget.patience` has run out, as they cannot wait for evaluations."""
    patience = setup.settings.budget.patience
    reason = find_obstacle_to_waiting(setup)[0] if patience and setup.hardware.clock_kind == "wall" else ""
    return [f"budget.patience={patience} may end the run about {EVERY_S:g} s late, since {reason}"] if reason else []


def why_no_early_end(setup: Setup) -> str:
    """Return why the ranks of a run cannot agree to end before their samples are spent; "" if they can."""
    algorithm = setup.algorithm
    name = f"algorithm={setup.choices['algorithm']}"
    is_untracked = algorithm.takes == "own" and not algorithm.tracks_state
    reasons = {
        f"{name} trains no model": algorithm.compared_with == "nothing",
        f"{name} divides its budget among its models in advance": algorithm.compared_with == "itself",
        f"{name} chooses its own samples, and does not set tracks_state (docs/guides/algorithms.md)": is_untracked,
        "replay= repeats a whole run": setup.settings.replay is not None,
        "a rank that hardware.deaths kills cannot agree on the last step": setup.hardware.known_settings.deaths,
        "workers of data.order=permuted wait for each other between epochs": setup.data.order == "permuted",
    }
    return next((reason for reason, holds in reasons.items() if holds), "")


def why_length_matters(setup: Setup) -> str:
    """Return why the steps of a run depend on the length of its budget; "" if they do not."""
    schedule = setup.algorithm.known_settings.schedule
    if schedule is None or not schedule.follows_budget:
        return ""
    return "the learning rate of algorithm/schedule depends on it"
