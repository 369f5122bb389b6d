"""What a run that missed its target says would reach it, and that it does."""

import math
import re

import pytest
from composed import options, setup
from hypothesis import assume, given
from hypothesis import strategies as st
from rich.console import Console

from harness.errors import UserError
from harness.runner.evaluation.missed_target import advise_on_baseline, diagnose_run, extrapolate_epochs
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.terminal.progress import Progress

DIGITS = ("problem=digits_mlp", "tracking=none", "baseline=none")
QUICK = (*DIGITS, "hardware=sim_ethernet", "hardware/compute=fixed")
SOON = (*QUICK, "algorithm=all_reduce", "hardware.num_workers=2", "budget.epochs=3")
SINGLE = ("sgd", "hogwild", "svrg", "sgld")  # whose updates are of one sample
SPLIT = ("pipeline", "model_parallel", "pipedream", "tensor_parallel")  # whose workers do a part of each sample
LINEAR = ("coordinate_descent", "dual_coordinate_descent")  # which cannot do digits_mlp


def summary(*overrides):
    composed = setup(*overrides)
    return execute_setup(composed, describe_run(composed, {}, None), "", Progress(Console(quiet=True))).summary


def settings(advised):
    """What a sentence says to type, each by itself."""
    return re.findall(r"(?:budget|algorithm)\.\w+=[\w.+-]+", advised)


@given(st.floats(0.05, 1.0), st.floats(0.1, 0.7), st.booleans())
def test_a_power_law_or_exponential_loss_curve_is_extrapolated(rate, part, is_power):
    """`part` is how far on its way to the target the run ended."""
    loss = (lambda epoch: epoch**-rate) if is_power else (lambda epoch: math.exp(-rate * epoch))
    needed, epochs = 10 / part, [5 + each / 4 for each in range(21)]
    assume(abs(1.5 * needed - 100) > 1e-3)  # rounding decides there
    found = extrapolate_epochs([(epoch, loss(epoch)) for epoch in epochs], loss(needed))
    assert found == pytest.approx(1.5 * needed, rel=1e-6) if 1.5 * needed <= 100 else found == math.inf


UNSTEADY = {"flat": [2.3] * 8, "noisy": [2.3, 2.1, 2.5, 2.2, 2.4, 2.2, 2.3, 2.2], "rising": [0.5, 0.6, 0.7, 0.8]}


@pytest.mark.parametrize("losses", UNSTEADY.values(), ids=UNSTEADY.keys())
def test_a_curve_that_does_not_fall_steadily_is_not_extrapolated(losses):
    assert extrapolate_epochs([*enumerate(losses, start=8)], 0.4) is None


@pytest.mark.slow
def test_a_run_that_does_what_is_advised_reaches_its_target():
    missed = summary(*SOON)
    assert not missed["target/reached"]
    ways = settings(missed["target/advice"])
    assert [way.partition("=")[0] for way in ways] == ["budget.epochs", "algorithm.batch_size"]
    assert all(summary(*SOON, way)["target/reached"] for way in ways)


@pytest.mark.slow(except_for=["no target"])
@pytest.mark.parametrize(
    "chosen",
    [
        (*SOON, "target.loss=2"),
        (*SOON, "target.loss=null"),
        (*SOON, "budget.observations=2"),
        (*QUICK, "algorithm=primitives"),
    ],
    ids=["reached", "no target", "no curve", "no model"],
)
def test_nothing_is_advised_without_need_or_evidence(chosen):
    assert "target/advice" not in summary(*chosen)


TRAINED = sorted({*options("algorithm")} - {"primitives", *LINEAR})


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2, 4, 16])
@pytest.mark.parametrize("algorithm", TRAINED)
def test_every_algorithm_reaches_the_target_of_digits_or_advises_settings_that_do(algorithm, workers):
    chosen = (*DIGITS, "hardware=sim_ethernet", f"algorithm={algorithm}", f"hardware.num_workers={workers}")
    if algorithm not in SPLIT:
        chosen += ("hardware/compute=fixed",)
    if algorithm in SINGLE:
        chosen += ("hardware=sim_numa2", "budget.epochs=2")  # as much as they need, of thousands of updates an epoch
    try:
        found = summary(*chosen)
    except UserError as refusal:
        pytest.skip(f"refused: {refusal}")  # such as more stages than layers
    if not found["target/reached"]:
        ways = settings(found.get("target/advice") or found["run/warning"])
        assert ways and all(summary(*chosen, way)["target/reached"] for way in ways)


def list_accuracies(*values):
    return [{"progress/epoch": float(epoch), "eval/accuracy": value} for epoch, value in enumerate(values)]


def test_advice_names_no_setting_that_the_run_has():
    run = setup(*SOON, "target.metric=eval/accuracy", "target.value=0.9")
    missed = {"target/reached": False, "target/metric": "eval/accuracy", "target/value": 0.9, "target/mode": "max"}

    def advise(rows):
        return diagnose_run(missed, rows, run.algorithm).text

    rising = list_accuracies(0.1, 0.4, 0.6, 0.7)
    assert "raise the budget" in advise(rising) and "until_target" not in advise(rising)
    assert "algorithm.learning_rate=" in advise(list_accuracies(0.1, 0.7, 0.1, 0.1))
    assert "baseline=tuned" in advise_on_baseline(rising, run.settings.target)
    assert "baseline=tuned" not in advise_on_baseline(rising, run.settings.target, is_tuned=True)


def test_a_stalled_baseline_is_not_told_to_train_longer():
    losses = [0.69, 0.74, 0.72, 0.71, 0.76, 0.69, 0.76, 0.71, 0.65, 0.73, 0.76]
    rows = [{"progress/epoch": epoch, "train/loss": loss} for epoch, loss in enumerate(losses)]
    advice = advise_on_baseline(rows, 0.45)
    assert "has stalled" in advice and "baseline=tuned" in advice and "budget" not in advice
