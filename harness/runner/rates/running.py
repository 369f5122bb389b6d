"""Runs and scores one trial. The search of a run, `baseline=tuned` and `twinclock tune` all run their trials here."""

import math
from collections.abc import Callable
from dataclasses import replace
from itertools import pairwise

from rich.console import Console

from algorithms.sgd import SGD
from hardware.base import Execution
from hardware.simulated.machine import Simulated
from harness.budget import USUAL_EPOCHS, Budget
from harness.environment.hidden import scrubbed
from harness.environment.limits import free_bytes
from harness.errors import Diverged, TwinclockError, UserError, guard_optional_check, require
from harness.problems.single_samples import count_least_samples, try_collate_fn
from harness.records.outcome import Outcome
from harness.runner.baselines.size import count_period_samples, why_no_room
from harness.runner.checks.budget import why_length_matters, why_no_early_end
from harness.runner.checks.schedule import replace_part
from harness.runner.defaults.baseline import CONSTANT
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.program.evaluation_place import get_metric_schedule
from harness.runner.program.making import make_program
from harness.runner.rates.price import PASS_FLOPS, count_sample_bytes, count_sample_flops, uses_gpu
from harness.runner.rates.questions import has_ignored_rate, runs_kernel
from harness.runner.setup import Setup
from harness.target import GIVEN_UP, Target, in_order
from harness.terminal.progress import Progress
from harness.tuning.curves import read_curve
from harness.tuning.settings import Tuned
from harness.tuning.trials import BATCH, RATE, TIMED_RATE, Result, Settings, Trial

MOST_EPOCHS = 200.0  # the length of the longest trial, unless the user has set a budget
RESOLUTION = 0.15  # the finest `target.resolution` of a trial
# A timing has some parts of equal length, and leaves out the first. On a wall clock the quickest of the others counts.
REAL_PARTS = 4
VIRTUAL_PARTS = 2
PART_STEPS = 8  # one simulated worker needs only one, since all its steps take equally long
WEIGHT_COPIES = 4  # the weights, their gradients, and the two states of Adam
HOST_ROOM = 3  # the host must have this multiple of a step's bytes, for temporary tensors and for other jobs


def why_not_tunable(setup: Setup) -> str:
    """Return why a run cannot be tuned for its time to the target; "" if it can."""
    name = f"algorithm={setup.choices['algorithm']}"
    target = setup.settings.target
    reasons = {
        f"{name} trains no model, or several: choose another algorithm": setup.algorithm.compared_with != "sgd",
        "target.resolution is null: leave it out": target.resolution is None,
        "algorithm/schedule sets the learning rate itself: leave out its max_lr": has_ignored_rate(setup),
        "hardware=torchrun has ranks for one run only: use hardware=cpu or gpus": setup.hardware.joins_world,
    }
    return next((reason for reason, holds in reasons.items() if holds), "")


def stop_at_target(setup: Setup, seed: int, stop_epochs: float) -> Setup:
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
    budget = Budget(epochs, budget.observations, until_target=can_end)
    return replace(setup, settings=replace(setup.settings, budget=budget, seed=seed), stop_epochs=stop_epochs)


def apply_settings(setup: Setup, settings: Settings) -> Setup:
    """Return a setup with the learning rate and the batch size among some settings.

    Raises:
        UserError: if the batch is larger than the training set, or too small for the model.
    """
    values = dict(settings)
    algorithm = replace(setup.algorithm, learning_rate=values.get(RATE, setup.algorithm.learning_rate))
    size = int(values.get(BATCH, algorithm.batch_size))
    if size == algorithm.batch_size:
        return replace(setup, algorithm=algorithm)
    problem = setup.problem
    require(size <= problem.num_samples, BATCH, "must be at most the size of the training set", size)
    if size == 1:
        try_collate_fn(problem)
    # A batch size of 1 selects the problem's native kernel. A run without it must not be tuned into it.
    smallest = max(count_least_samples(problem), 1 if problem.kernel is None else 2)
    require(size >= smallest, BATCH, f"must be at least {smallest}", size)
    return replace(setup, algorithm=replace(algorithm, batch_size=size))


def run_trial(setup: Setup, trial: Trial, watch: Callable[[int], None] | None = None) -> Result:
    """Run a trial on a setup that has its settings, without a record or any output. `watch` gets its samples."""
    if trial.kind == "timing":
        return _time_steps(setup)
    target = setup.settings.target
    target = replace(target, resolution=max(target.resolution or 0.0, RESOLUTION))
    if trial.kind == "curve":
        target = replace(target, loss=None, value=None, metric=trial.metric or target.metric)
    problem = setup.problem._copy_for_trial(target.metric)
    if get_metric_schedule(setup) is not None:  # the schedule follows a metric of its own
        problem = problem._copy_for_trial("")
    setup = replace(setup, problem=problem, settings=replace(setup.settings, target=target), trial=trial)
    setup = stop_at_target(_divide_large_step(setup), trial.seed, trial.stop_epochs)
    quiet = Progress(Console(quiet=True))
    return score_trial(setup, execute_setup(setup, describe_run(setup, {}, None), "", quiet, watch=watch))


def _divide_large_step(setup: Setup) -> Setup:
    """Return a rung that needs no more memory than the problem's own batch, or than a small model does."""
    algorithm = setup.algorithm
    if not isinstance(algorithm, SGD) or algorithm.batch_size <= setup.problem.minibatch_size:
        return setup
    micro_batch = max(setup.problem.minibatch_size, PASS_FLOPS / max(1.0, count_sample_flops(setup.problem)))
    accumulate = algorithm.accumulate * 2 ** math.ceil(math.log2(max(1.0, algorithm.batch_size / micro_batch)))
    return replace(setup, algorithm=replace(algorithm, accumulate=min(accumulate, algorithm.batch_size)))


def _time_steps(setup: Setup) -> Result:
    """Return the epochs and the seconds of a few steps on a setup's hardware, or why these cannot run."""
    if setup.num_workers == 1 and (reason := why_no_room(setup) or _explain_lack_of_memory(setup)):
        return Result(error=reason, is_refused=True)
    is_real = setup.hardware.clock_kind == "wall"
    steps = PART_STEPS if is_real or setup.num_workers > 1 or runs_kernel(setup) else 1
    execution = _execute_steps(setup, REAL_PARTS if is_real else VIRTUAL_PARTS, steps * setup.stride)
    if execution.failure is not None:
        return Result(error=scrubbed(str(execution.failure)), is_refused=True)
    snapshots = sorted(execution.observations, key=lambda snapshot: snapshot.time_s)
    ends = {snapshot.milestone: snapshot for snapshot in snapshots}  # of each part, the last worker's snapshot
    sample_s = []
    for start, end in pairwise(ends.values()):
        if end.samples > start.samples and end.time_s > start.time_s:
            sample_s.append((end.time_s - start.time_s) / (end.samples - start.samples))
    last = snapshots[-1]
    time_s = last.samples * min(sample_s) if sample_s else last.time_s
    return Result(last.samples / setup.problem.num_samples, time_s, left=0.0, samples=last.samples)


def _explain_lack_of_memory(setup: Setup) -> str:
    """Return why a simulated device or this host cannot hold the step of a raised batch; "" if both can.

    A real GPU refuses such a step itself, whereas the host would kill the process.
    """
    problem = setup.problem
    if setup.algorithm.batch_size <= problem.minibatch_size:
        return ""
    activation_bytes = setup.algorithm.batch_size * count_sample_bytes(problem)
    step_bytes = activation_bytes + WEIGHT_COPIES * problem.model_facts.trained_bytes
    device = setup.hardware.devices[0] if isinstance(setup.hardware, Simulated) else None
    if step_bytes > (getattr(device, "memory_bytes", None) or math.inf):
        return f"a step takes about {step_bytes / 1e9:.3g} GB, which the simulated device lacks"
    if not uses_gpu(setup) and HOST_ROOM * step_bytes > free_bytes():
        return f"a step takes about {step_bytes / 1e9:.3g} GB, which is too much of this host's memory"
    return ""


def time_host(setup: Setup) -> float:
    """Return about the seconds that this host needs to train on a sample, from a few steps; 0 if these fail."""
    with guard_optional_check():
        snapshots = _execute_steps(setup, 3, setup.stride).observations
        return (snapshots[-1].host_s - snapshots[0].host_s) / (snapshots[-1].samples - snapshots[0].samples)
    return 0.0


def _execute_steps(setup: Setup, num_parts: int, part_samples: float) -> Execution:
    """Train for some parts of whole periods, and take a snapshot after each, which nobody evaluates."""
    period_samples = count_period_samples(setup)
    part_samples = round(period_samples * math.ceil(part_samples / period_samples))
    budget = Budget(num_parts * part_samples / setup.problem.num_samples, num_parts)
    algorithm = replace(setup.algorithm, learning_rate=TIMED_RATE)
    if algorithm.known_settings.schedule is not None:  # a scheduler may fail on a few steps, or wait for a metric
        algorithm = replace_part(algorithm, algorithm.known_settings.schedule, CONSTANT)
    settings = replace(setup.settings, budget=budget, target=Target(None), evaluate_on="auto")
    setup = replace(setup, algorithm=algorithm, settings=settings)
    setup.problem._renew_users_objects()
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    if isinstance(execution.failure, KeyboardInterrupt):
        raise execution.failure
    return execution


def score_trial(setup: Setup, outcome: Outcome) -> Result:
    """Return the result of a trial: its curve, and its time to the target or the gap that is left.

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
    result = Result(samples=summary.get("progress/sample", 0))
    if failure is not None:
        result = replace(result, error=scrubbed(str(failure)), is_refused=isinstance(failure, UserError))
        return replace(result, has_crashed=not isinstance(failure, Diverged))
    curve = read_curve(in_order(outcome.rows, outcome.probes), target.metric)
    if not all(math.isfinite(value) for _, value in curve):
        return replace(result, error=f"{target.metric} is not finite")
    result = replace(result, curve=curve)
    if target.level is None:
        return result
    is_confirmed = target.is_confirmed(outcome.rows[0], outcome.probes)  # later evaluations cannot move the crossing
    # For a trial that cannot end early, `stop_at_target` cuts the budget itself to `stop_epochs`.
    has_cut_budget = not setup.settings.budget.until_target and setup.epochs == setup.stop_epochs
    had_whole_budget = setup.stop_epochs >= setup.epochs and not has_cut_budget
    is_final = had_whole_budget or GIVEN_UP in summary  # a trial with a later `stop_epochs` would get no further
    if summary.get("target/lost") and (is_confirmed or is_final):
        error = f"the run reached {target} and did not hold it: choose an easier target, or a larger batch"
        return replace(result, error=error)
    if summary.get("target/reached"):
        reached = replace(result, epochs=summary["stat/epochs_to_target"], time_s=summary["target/time_s"], left=0.0)
        return replace(reached, spent_epochs=summary["progress/epoch"], is_cut_short=not (is_confirmed or is_final))
    gap_frac = max(0.0, target.gap(outcome.rows[-1])) / target.gap(outcome.rows[0])
    return replace(result, left=gap_frac, spent_epochs=math.inf if is_final else setup.stop_epochs)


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
        fix += f" with {' '.join(setup.taken_from.list_overrides())}"
    return f"{tried}; {closest}: {fix}"
