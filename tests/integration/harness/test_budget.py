"""Budgets in every unit, and the moment at which a run reaches its target."""

import itertools

import pytest
import torch
from composed import setup
from rich.console import Console

from harness.crossing import DECIDING_GROWTH
from harness.errors import UserError
from harness.runner.evaluation.warnings import find_warnings
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from harness.target import Target, is_rough
from harness.terminal.caveats import join_warnings
from harness.terminal.progress import Progress

DIGITS = ("problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2", "tracking=none")
FAST = ("algorithm=all_reduce", *DIGITS, "algorithm.batch_size=64", "algorithm.learning_rate=0.6", "target.loss=1.0")
ROWS = ("problem.synthetic_samples=4000", "problem.synthetic_features=2000", "tracking=none", "hardware=sim_cpu")


def outcome_of(*overrides):
    own = setup(*overrides)
    found = execute_setup(own, describe_run(own, {}, None), "", Progress(Console(quiet=True)))
    assert found.failure is None, found.failure
    return found


def crossing(outcome):
    return outcome.summary["stat/epochs_to_target"], outcome.summary["target/time_s"]


def test_the_target_is_reached_at_the_step_at_which_plain_torch_reaches_it():
    own = setup(*FAST, "algorithm=sgd", "algorithm.batch_size=128", "budget.epochs=3")
    model = own.problem.build_model(torch.device("cpu"), 0)
    share = own.data.share(own.problem.num_samples, make_program(own).budget_samples, 0, (0,))
    order, optimizer = own.data.sequence(share, 4000, 0, 0), torch.optim.SGD(model.parameters(), 0.6)
    steps = 0
    while own.problem.evaluate(model)["train/loss"] > 1.0:
        optimizer.zero_grad()
        own.problem.loss(model, order[128 * steps : 128 * (steps + 1)]).backward()
        optimizer.step()
        steps += 1
    every_step = ("budget.epochs=6", "budget.observations=1", "target.resolution=0.02")
    found = outcome_of(*FAST, "algorithm=sgd", "algorithm.batch_size=128", *every_step)
    assert steps - 1 < found.summary["stat/steps_to_target"] <= steps and not is_rough(found.summary)


@pytest.mark.slow
@pytest.mark.parametrize("run", [FAST, ("algorithm=hogwild", *ROWS, "hardware.num_workers=2", "target.loss=0.5")])
def test_the_target_crossing_depends_on_neither_the_budget_nor_the_evaluation_points(run):
    budgets = (
        ["budget.epochs=4", "budget.observations=8"],
        ["budget.epochs=12", "budget.observations=1"],
        ["budget.until_target=true"],
    )
    first, *others = (crossing(outcome_of(*run, *each)) for each in budgets)
    assert others == [pytest.approx(first, rel=0.01)] * 2


@pytest.mark.slow(except_for=["sgd-1"])
@pytest.mark.parametrize(("algorithm", "workers"), [("sgd", 1), ("hogwild", 2), ("hogwild", 8)])
def test_a_native_kernel_crosses_its_target_between_close_probes_with_any_budget(algorithm, workers):
    run = f"algorithm={algorithm}", *ROWS, f"hardware.num_workers={workers}", "target.loss=0.4"
    short = outcome_of(*run, "budget.epochs=6", "budget.observations=150")
    long = outcome_of(*run, "budget.epochs=20", "budget.observations=1")
    assert crossing(short) == pytest.approx(crossing(long), rel=0.01)  # the samples in flight are estimated
    assert len(short.rows) == 151 and not is_rough(short.summary) and not is_rough(long.summary)


@pytest.mark.slow
def test_a_native_kernel_is_probed_within_its_first_chunk():
    run = "algorithm=sgd", *ROWS, "target.loss=0.66", "budget.epochs=0.5"
    exact = outcome_of(*run, "budget.observations=200", "target.resolution=null")
    assert crossing(exact)[0] < 0.25
    assert crossing(outcome_of(*run, "budget.epochs=10")) == pytest.approx(crossing(exact), rel=0.05)


def test_without_probes_a_target_crossing_between_distant_evaluations_is_rough():
    found = outcome_of(*FAST, "budget.epochs=4", "budget.observations=2", "target.resolution=null")
    assert is_rough(found.summary) and not found.probes and len(found.rows) == 3


ENDING = ["all_reduce", "gossip", "parameter_server", "federated", "ad_psgd", "fsdp", "fedbuff", "elastic_averaging"]
ENDING += ["local_sgd", "ddp", "zero1", "pipeline", "pipedream", "tensor_parallel", "choco_sgd", "diloco"]


@pytest.mark.slow(except_for=["ad_psgd"])
@pytest.mark.parametrize(
    "algorithm", [pytest.param(each, marks=[pytest.mark.slow] * (number > 4)) for number, each in enumerate(ENDING)]
)
def test_a_run_ends_at_its_time_budget_with_a_final_evaluation(algorithm):
    found = outcome_of(f"algorithm={algorithm}", *DIGITS, "budget.seconds=0.01")
    times_s = [row["time/run_s"] for row in found.rows]
    longest_s = max(after - before for before, after in itertools.pairwise(times_s))
    assert 0.01 <= found.summary["time/run_s"] <= 0.01 + 2 * longest_s and times_s[-1] >= 0.01 - longest_s
    assert "train/loss" in found.rows[-1] and found.weights is not None and "perf/compute_frac" in found.summary


@pytest.mark.parametrize("run", [("algorithm=local_sgd", *DIGITS), ("algorithm=hogwild", *ROWS)])
def test_real_workers_end_together_at_the_time_budget(run):
    found = outcome_of(*run, "hardware=cpu", "hardware.num_workers=2", "budget.seconds=0.1")
    assert found.rows[-1]["progress/sample"] > 0 and "train/loss" in found.rows[-1]


def test_a_run_with_an_accuracy_to_stop_at_ends_once_its_crossing_is_decided():
    found = outcome_of(*FAST, "target.metric=eval/accuracy", "target.value=0.7", "budget.until_target=true")
    assert found.summary["eval/accuracy"] >= 0.7 and found.summary["target/mode"] == "max"
    steps = found.summary["stat/steps_to_target"]
    assert DECIDING_GROWTH * steps <= found.summary["progress/update"] < DECIDING_GROWTH * steps + 3


@pytest.mark.slow(except_for=["sgd"])
@pytest.mark.parametrize("algorithm", ["sgd", "all_reduce", "local_sgd", "parameter_server", "fsdp", "pipeline"])
def test_a_last_step_of_very_few_samples_is_left_out(algorithm):
    run = (f"algorithm={algorithm}", *DIGITS, "algorithm.batch_size=16", "budget.observations=1", "target.loss=null")
    built = setup(*run)
    whole = outcome_of(*run, "budget.steps=16").summary
    longer = outcome_of(*run, f"budget.epochs={(16 * built.step_samples + 2) / built.problem.num_samples}").summary
    assert (longer["progress/sample"], longer["train/loss"]) == (whole["progress/sample"], whole["train/loss"])


def test_steps_and_tokens_are_converted_to_samples():
    assert outcome_of(*FAST, "budget.steps=3").summary["progress/update"] == 3
    assert make_program(setup(*FAST, "algorithm=pipeline", "budget.steps=3")).budget_samples == 3 * 64
    assert setup(*FAST, "budget.steps=300", "budget.epochs=1").epochs == 1
    own = setup("algorithm=all_reduce", "problem=transformer", "hardware=sim_ethernet", "budget.tokens=65536")
    assert make_program(own).budget_samples * own.problem.tokens_per_sample == 65536


def test_rates_of_simulated_hogwild_stay_near_their_mean():
    found = outcome_of("algorithm=hogwild", *ROWS, "hardware.num_workers=4")
    rates = [row["perf/samples_per_s"] / found.summary["perf/samples_per_s"] for row in found.rows[1:]]
    assert 0.5 < min(rates) <= max(rates) < 2


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        (["budget.tokens=1000"], "budget.tokens must be null"),
        (["budget.epochs=null"], "budget.epochs must be a number, unless"),
        (["budget.until_target=true", "target.loss=null"], "budget.until_target=true needs target.loss"),
        (["budget.seconds=1", "algorithm/schedule=cosine"], "depends on it: set budget.epochs as well"),
        (["budget.seconds=1", "algorithm=ensemble"], "budget.seconds=1 cannot be set, since algorithm=ensemble"),
        (["target.metric=eval/accuracy", "target.loss=0.9"], "target.loss=0.9 is only for a loss, .*set target.value"),
        (["target.metric=eval/accuracy", "budget.until_target=true"], "budget.until_target=true needs target.value"),
        (["target.metric=eval/acc", "target.value=0.9"], "target.metric must be a metric of .*eval/accuracy"),
    ],
)
def test_an_impossible_budget_or_target_is_refused(settings, said):
    with pytest.raises(UserError, match=said):
        setup("algorithm=all_reduce", *DIGITS, *settings)


def test_a_metric_without_a_value_is_kept_and_the_problems_target_loss_is_not_its_value():
    summary = outcome_of("algorithm=all_reduce", *DIGITS, "budget.epochs=0.2", "target.metric=eval/accuracy").summary
    assert (summary["target/metric"], summary["target/mode"]) == ("eval/accuracy", "max")
    assert "target/value" not in summary


@pytest.mark.parametrize(("last", "warns"), [(0.42, False), (1.5, True)])
def test_a_run_that_reaches_its_target_and_leaves_it_again_gets_a_warning(last, warns):
    rows = [{"progress/sample": number, "train/loss": loss} for number, loss in enumerate((2.0, 0.3, last))]
    summary = Target(0.4).summary([row | {"time/run_s": row["progress/sample"]} for row in rows])
    found = join_warnings(find_warnings(setup(*FAST), summary, rows, None))
    assert found.startswith("the run only passed through its target") == warns


def test_only_a_built_in_metric_has_a_direction_unless_it_is_set():
    names = "eval/accuracy", "eval/macro_f1", "eval/loss", "eval/rmse", "eval/bits_per_character", "eval/top5_error"
    assert [Target(None, name, 0.5).known_mode for name in names] == ["max", None, "min", "min", "min", None]
    assert Target(None, "eval/score", 0.5, "max").rises
