"""Suggests how a run could reach the target that it missed, from its measured curve of `train/loss`.

The advice uses the second half of the curve. An exponential decay and a power law in the epochs are fitted to it, and
the better fit is extrapolated to the target. A noisier curve is extrapolated less far. A larger learning rate may work
too, as with `algorithm.linear_scaling`, but the curve does not show which rates still converge.
"""

import math
from collections.abc import Sequence
from decimal import ROUND_CEILING, Context
from typing import NamedTuple

from algorithms.base import Algorithm
from algorithms.parts.optimizers.built_in import Adam
from harness.problems.hints import get_hints
from harness.problems.recipe import Recipe
from harness.records.metrics import Row, Summary
from harness.records.trend import FEWEST, FURTHEST, RESERVE, Trend, extrapolate_epochs, judge_trend
from harness.runner.evaluation.decayed_rate import describe_decayed_rate
from harness.runner.evaluation.vanished_rate import describe_vanished_rate
from harness.runner.setup import Setup
from harness.runner.shard_sizes import blame_unequal_shards
from harness.target import LOSS, STOPPED, Target
from harness.terminal.numbers import round_to_digits

LONG_FOR_ADAM = 0.02  # the lowest rate of Adam that counts as high: at least ten times the usual one
FAR_ABOVE = 10.0  # if the problem's file has a rate for Adam, a high rate is also this many times that rate


class Advice(NamedTuple):
    """Why a target was missed, and what may reach it.

    Args:
        trains_on: whether the advice counts on further training with the run's schedule.
        epochs: the `budget.epochs` that reach the target, judging by the curve; None if the curve does not show them.
    """

    text: str
    trains_on: bool = False
    epochs: float | None = None


def diagnose_run(summary: Summary, rows: Sequence[Row], algorithm: Algorithm) -> Advice | None:
    """Return why a finished run missed its target, and what would reach it.

    The result is None if the run reached its target or has none, if its loss rose (`run/warning` reports that), if
    it was stopped for lack of progress, or if the curve is inconclusive.
    """
    if summary.get("target/reached", True) or "run/warning" in summary or STOPPED in summary:
        return None
    target = Target.of(summary)
    if target.metric != LOSS:
        best = _describe_best_value(rows, target)
        have_epochs_helped = min(rows, key=target.gap)["progress/epoch"] >= rows[-1]["progress/epoch"] / 2
        fix = "raise the budget" if have_epochs_helped else f"try {', or '.join(algorithm.suggest_steadier_settings())}"
        return Advice(f"{best}: {fix}, or set another {target.setting}", trains_on=have_epochs_helped)
    if "search/trials" in summary:
        return diagnose_search(rows, summary["target/value"], summary["search/trials"])
    return diagnose_curve(rows, summary["target/value"], algorithm, summary["run/num_workers"])


def revise_target_advice(advice: Advice, setup: Setup, samples: int = 0, rows: Sequence[Row] = ()) -> str:
    """Return the text of the advice on a missed target, or a cause that the curve does not show, if there is one.

    A vanished or decayed learning rate is such a cause. So are unequal shards and a rate that is too high for Adam,
    unless more epochs reach the target.

    Args:
        samples: the number of samples that the run has trained on.
    """
    cause = describe_vanished_rate(setup, samples) or blame_decayed_rate(advice, setup, rows)
    if not cause and advice.epochs is None:
        cause = blame_unequal_shards(setup) or describe_high_rate(setup)
    return cause or advice.text


def blame_decayed_rate(advice: Advice, setup: Setup, rows: Sequence[Row]) -> str:
    """Return a text that blames the decayed learning rate, if `advice` counts on further training at it; else ""."""
    if not rows or setup.algorithm.compared_with != "sgd" or not advice.trains_on:
        return ""
    return describe_decayed_rate(setup, rows, advice.epochs or 2 * rows[-1]["progress/epoch"])


def diagnose_curve(rows: Sequence[Row], target_loss: float, algorithm: Algorithm, num_workers: int) -> Advice | None:
    """Return why a curve ends above its target and which settings would reach it; None if it does not show that."""
    curve = [(row["progress/epoch"], row["train/loss"]) for row in rows if "train/loss" in row]
    epochs = curve[-1][0]
    second_half = [(epoch, loss) for epoch, loss in curve if epoch >= epochs / 2]
    # A straggler's own model may be observed so late that all evaluation points have the same epoch.
    if second_half[0][0] == epochs:
        return None
    lowest = min(target_loss, *(loss for _, loss in second_half))  # the fit needs the logarithms of these
    if len(second_half) < FEWEST or not rows[-2]["progress/update"] or lowest <= 0:
        return None
    needed = extrapolate_epochs(second_half, target_loss)
    if needed is None:
        steadier_settings = ", or ".join(algorithm.suggest_steadier_settings())
        return Advice(f"train/loss did not fall steadily in the second half of the run: try {steadier_settings}")
    batch = rows[-2]["progress/sample"] / rows[-2]["progress/update"]  # the last update may have fewer samples
    updates = f"{rows[-1]['progress/update']:,} updates of {batch:.0f} samples"
    ran = f"{epochs:.3g} epoch{'' if round_to_digits(epochs) == 1 else 's'}"
    fell = f"train/loss was still falling after {ran}, which {'is' if epochs == 1 else 'are'} {updates}"
    size = suggest_batch_size(needed / epochs, batch, algorithm, num_workers)
    smaller = f" or algorithm.batch_size={size}" if size else ""
    if needed == math.inf:
        fix = f"try a larger algorithm.learning_rate{smaller}"
        return Advice(f"{fell}, but too slowly to say when it meets the target: {fix}", trains_on=True)
    budget = format_epochs(needed)
    promise = f"judging by its curve, budget.epochs={budget}{smaller} reaches the target"
    return Advice(f"{fell}: {promise}", trains_on=True, epochs=float(budget))


def _describe_best_value(rows: Sequence[Row], target: Target) -> str:
    best = min(rows, key=target.gap)
    value = best.get(target.metric, math.nan)
    epochs = best["progress/epoch"]
    return f"{target.metric} was {value:.4g} at best, after {epochs:.3g} epochs"


def advise_on_baseline(rows: Sequence[Row], target_loss: Target | float, is_tuned: bool = False) -> str:
    """Return a sentence that says that the baseline missed the target, and which settings would fix that."""
    return diagnose_baseline(rows, target_loss, is_tuned).text


def diagnose_baseline(rows: Sequence[Row], target_loss: Target | float, is_tuned: bool = False) -> Advice:
    """Return advice on a baseline that missed its target. `is_tuned` says whether its learning rate was tuned."""
    target = target_loss if isinstance(target_loss, Target) else Target(target_loss)
    if judge_trend(rows, target) == Trend.STALLED:
        tuning = "" if is_tuned else "set baseline=tuned for a better learning rate, or "
        best = _describe_best_value(rows, target)
        fix = f"{tuning}set another {target.setting}"
        return Advice(f"the baseline missed the target, and has stalled: its {best}: {fix}")
    if target.metric != LOSS:
        best = _describe_best_value(rows, target)
        tuning = "" if is_tuned else ", or set baseline=tuned"
        return Advice(f"the baseline missed the target: its {best}: raise the budget{tuning}", trains_on=True)
    assert target.level is not None
    target_loss = target.level
    curve = [(row["progress/epoch"], row["train/loss"]) for row in rows if "train/loss" in row]
    lowest = min(loss for _, loss in curve)
    second_half = [point for point in curve if point[0] >= curve[-1][0] / 2]
    needed = extrapolate_epochs(second_half, target_loss) if len(second_half) >= FEWEST and target_loss > 0 else None
    epochs = float(format_epochs(needed)) if needed and needed < math.inf else None
    fixes = [f"set budget.epochs={epochs:g}" if epochs else "raise budget.epochs"]
    reached_loss = float(Context(3, ROUND_CEILING).create_decimal(str(lowest)))  # rounded up to 3 significant digits
    if reached_loss < curve[0][1]:
        fixes.append(f"set target.loss={reached_loss:g}")
    if not is_tuned:
        fixes.append("set baseline=tuned for a better learning rate")
    if len(fixes) > 1:
        fixes[-1] = f"or {fixes[-1]}"
    missed = f"the baseline missed the target, with a train/loss of {lowest:.4g} at best"
    return Advice(f"{missed}: {', '.join(fixes)}", trains_on=True, epochs=epochs)


def diagnose_search(rows: Sequence[Row], target_loss: float, trials: int) -> Advice | None:
    """Return advice on the `budget.epochs` that a search needs to reach the target; None if it cannot be estimated.

    Trials share the epochs and each starts afresh, so the rows of a search do not form one curve. The estimate assumes
    that the best model's loss has decayed exponentially from the initial loss.

    >>> rows = [{"progress/epoch": 0.0, "train/loss": 1.0}, {"progress/epoch": 10.0, "train/loss": 0.5}]
    >>> diagnose_search(rows, target_loss=0.25, trials=16).text
    '16 trials shared 10 epochs, too few for the best of them: judging by its loss, budget.epochs=60 reaches the target'
    """
    first = rows[0]["train/loss"]
    last = rows[-1]["train/loss"]
    epochs = rows[-1]["progress/epoch"]
    if not 0 < target_loss < last < first:
        return None
    # Use twice the safety factor, since short trials vary more.
    needed = 2 * RESERVE * epochs * math.log(first / target_loss) / math.log(first / last)
    shared = f"{trials} trials shared {epochs:.3g} epochs, too few for the best of them"
    if needed > epochs * FURTHEST:
        return Advice(f"{shared}: try a larger budget.epochs", trains_on=True)
    budget = format_epochs(needed)
    promise = f"judging by its loss, budget.epochs={budget} reaches the target"
    return Advice(f"{shared}: {promise}", trains_on=True, epochs=float(budget))


def suggest_batch_size(times: float, batch: float, algorithm: Algorithm, num_workers: int) -> int | None:
    """Return the `algorithm.batch_size` that makes `times` as many updates in the same epochs.

    The loss falls with the number of updates, whatever their batch size, unless the gradients become too noisy. So an
    update must still average at least one worker's present batch, as sequential SGD with the same settings does.

    Args:
        times: the factor by which the updates must increase; infinity for as many as possible.
        batch: the number of samples in one update.

    Returns:
        None if no such size exists, if the algorithm picks its own samples, or if its rate is scaled for the batch.
    """
    if algorithm.known_settings.linear_scaling:
        return None
    batch_size = algorithm.batch_size
    batches = min(batch / batch_size, num_workers) if batch_size else 1.0  # the batches that one update averages
    size = math.floor(batch_size / min(times, batches))
    is_enough = times <= batches or times == math.inf  # at most `batches` times as many updates are possible
    is_possible = algorithm.least_batch <= size < batch_size and algorithm.takes != "own"
    return size if is_enough and is_possible else None


def format_epochs(epochs: float) -> str:
    """Format a number of epochs, rounded up to two significant digits.

    >>> format_epochs(30.02), format_epochs(101.0), format_epochs(0.123)
    ('31', '110', '0.13')
    """
    digit = 10.0 ** (math.floor(math.log10(epochs)) - 1)
    multiple = math.ceil(round(epochs / digit, 9))  # a rounding error must not add one
    return f"{multiple * digit:g}"


def describe_high_rate(setup: Setup) -> str:
    """Return a sentence with a lower rate, if the user has given Adam a learning rate that suits SGD; else "".

    Adam moves every element by about its rate. Small models often train well even so, and only a run that has missed
    its target gets this advice.
    """
    optimizer = setup.algorithm.known_settings.optimizer
    is_default = "algorithm.learning_rate" in setup.suited  # a rule for defaults has chosen it
    if not isinstance(optimizer, Adam) or is_default or "learning_rate" in setup.preflight.unused:
        return ""
    rate = setup.algorithm.learning_rate
    adams_rate = _find_adams_rate(setup)
    if rate < LONG_FOR_ADAM or (adams_rate is not None and rate < FAR_ABOVE * adams_rate):
        return ""
    fix = f"try algorithm.learning_rate={adams_rate or 1e-3:g}"
    return f"algorithm.learning_rate={rate:g} suits SGD, but is high for algorithm/optimizer=adam or adamw: {fix}"


def _find_adams_rate(setup: Setup) -> float | None:
    """Return the rate that the problem's file has for Adam, or None."""
    recipe = setup.problem.recipe
    if isinstance(recipe, Recipe) and recipe.optimizer in ("adam", "adamw"):
        return recipe.learning_rate
    return get_hints(setup.problem).find_rate("Adam")
