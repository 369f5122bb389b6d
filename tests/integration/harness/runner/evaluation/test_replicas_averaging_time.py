"""The time to the target of decentralised runs, the metrics of their replicas, and baselines without stragglers."""

import io

import pytest
import torch
from composed import setup
from rich.console import Console

from harness.errors import UserError
from harness.runner.baselines.setups import keep_one_worker, make_baseline
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.program.making import make_program
from harness.terminal.caveats import has_invalid_time
from harness.terminal.progress import Progress

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[16]", "budget.steps=8", "budget.observations=1"]
SMALL += ["algorithm.learning_rate=0.5", "target.loss=2.2", "tracking=none"]
CLUSTER = ["hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=4"]
LOCAL = ["algorithm=local_sgd", "algorithm.period=64"]
LATENCY = "hardware.network.latency_s=1.0"


def train(*overrides):
    composed = setup(*SMALL, *overrides)
    outcome = execute_setup(composed, describe_run(composed, {}, None), "", Progress(Console(file=io.StringIO())))
    assert outcome.failure is None
    return outcome.summary


@pytest.mark.parametrize("slow", [LATENCY, "hardware.network.bandwidth_bytes_per_s=1e4"])
def test_the_exchange_takes_as_long_as_an_average_of_the_algorithm_itself(slow):
    never = train(*LOCAL, *CLUSTER, slow)
    once = train(*LOCAL, *CLUSTER, slow, "algorithm.period=8")
    assert never["target/exchange_s"] == pytest.approx(once["time/run_s"] - never["time/run_s"], rel=0.01)
    assert 0 < never["target/time_s"] - never["target/exchange_s"] < never["time/run_s"]
    assert "time/exchange_s" not in once


@pytest.mark.slow(except_for=["gossip", "ad_psgd", "parameter_server"])
@pytest.mark.parametrize("algorithm", ["gossip", "ad_psgd", "choco_sgd", "all_reduce", "parameter_server"])
def test_no_target_is_reached_before_a_message_can_arrive(algorithm):
    initial = train("algorithm=sgd", *CLUSTER, "algorithm.learning_rate=1e-9")["train/loss"]
    assert train(f"algorithm={algorithm}", *CLUSTER, LATENCY, f"target.loss={initial - 1e-4}")["target/time_s"] >= 1


@pytest.mark.parametrize(
    "overrides",
    [
        ["algorithm=local_sgd", "algorithm.period=1", "hardware.num_workers=3"],
        ["algorithm=local_sgd", "algorithm.period=2", "algorithm.evaluate=outer"],
        ["algorithm=gossip", "algorithm/mixing=complete", "algorithm.overlap=false", "hardware.num_workers=3"],
    ],
)
def test_a_model_that_the_workers_have_needs_no_exchange(overrides):
    summary = train(*CLUSTER, *overrides)
    assert summary["target/reached"]
    assert "target/exchange_s" not in summary


@pytest.mark.slow(except_for=["inner0"])
@pytest.mark.parametrize(
    "inner", [[], ["algorithm/inner=fsdp", "algorithm.inner.num_workers=2", "hardware.num_workers=4"]]
)
def test_real_workers_measure_the_exchange_and_do_not_count_its_bytes(inner):
    real = train(*LOCAL, "hardware=cpu", "hardware.num_workers=2", *inner)
    simulated = train(*LOCAL, *CLUSTER, "hardware.num_workers=2", *inner)
    assert 0 < real["target/exchange_s"] < real["target/time_s"]
    assert real.get("comm/bytes_total") == simulated.get("comm/bytes_total")


@pytest.mark.slow(except_for=["alone", "replicas"])
@pytest.mark.parametrize(
    ("overrides", "last_period"),
    [
        (["algorithm=local_sgd"], 8),
        (["algorithm=local_sgd", "algorithm/inner=all_reduce", "algorithm.inner.num_workers=2"], 8),
        (["algorithm=local_sgd", "algorithm.group_size=2", "algorithm.group_rounds=2"], 4),
        (["algorithm=streaming_diloco", "algorithm/inner=all_reduce", "algorithm.inner.num_workers=2"], 8),
    ],
    ids=["alone", "replicas", "groups", "fragments"],
)
def test_a_run_that_ends_before_all_workers_have_averaged_is_invalid(overrides, last_period):
    assert not has_invalid_time(train(*CLUSTER, *overrides, f"algorithm.period={last_period}"))
    too_long = 64 if "algorithm=streaming_diloco" in overrides else last_period + 1
    assert has_invalid_time(train(*CLUSTER, *overrides, f"algorithm.period={too_long}"))


@torch.no_grad()
def evaluate_vector(problem, vector):
    model = problem.build_model(torch.device("cpu"), 0)
    torch.nn.utils.vector_to_parameters(vector, model.parameters())
    return problem.evaluate(model.eval())


def test_the_mean_and_the_worst_are_those_of_the_workers_own_models():
    composed = setup(*SMALL, *LOCAL, *CLUSTER)
    snapshots = composed.machine.execute(make_program(composed), lambda samples: None).observations
    own = [evaluate_vector(composed.problem, each.parameters) for each in snapshots]
    summary = train(*LOCAL, *CLUSTER, "evaluate_replicas=true")
    assert summary["replicas/mean_train_loss"] == pytest.approx(sum(each["train/loss"] for each in own) / 4)
    assert summary["replicas/worst_train_loss"] == pytest.approx(max(each["train/loss"] for each in own))
    assert summary["replicas/worst_eval_accuracy"] == pytest.approx(min(each["eval/accuracy"] for each in own))


def test_own_models_are_refused_where_only_the_outer_weights_are_observed():
    with pytest.raises(UserError, match=r"set algorithm\.evaluate=mean"):
        setup(*SMALL, *LOCAL, *CLUSTER, "evaluate_replicas=true", "algorithm.evaluate=outer")


@pytest.mark.parametrize(
    ("hardware", "trouble"),
    [
        ("cpu", "stragglers={0:4.0}"),
        ("sim_ethernet", "stragglers={0:4.0}"),
        ("sim_ethernet", "slowdowns={0:{0.0:4.0}}"),
    ],
)
def test_both_baselines_are_healthy_workers(hardware, trouble):
    chosen = [*SMALL, "algorithm=all_reduce", f"hardware={hardware}", "hardware.num_workers=2"]
    for baseline in (make_baseline, keep_one_worker):
        assert baseline(setup(*chosen, f"hardware.{trouble}")).hardware == baseline(setup(*chosen)).hardware
