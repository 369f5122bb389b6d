"""A predicted step is the mean over whole periods, or there is no figure."""

from dataclasses import dataclass, replace
from typing import ClassVar

import pytest
import torch.distributed as dist
from predicting import executed, setup_of

from algorithms.base import Algorithm
from algorithms.flat import flatten_
from algorithms.local_sgd import LocalSGD
from harness.errors import UserError
from harness.runner.prediction.evaluation import add_predicted_rates
from harness.runner.program.making import make_program
from harness.terminal import predicted as lines

BYTES_PER_S = 1e7
TWO = ("problem.layers=1", "hardware.num_workers=2")
SLOW = (*TWO, "hardware.network.devices_per_host=1", f"hardware.network.bandwidth_bytes_per_s={BYTES_PER_S}")
DILOCO = ("algorithm=diloco", "algorithm.period=5")


@dataclass(frozen=True)
class Rare(Algorithm):
    """Averages every so many steps without saying so, and reduces a few statistics in every step."""

    synchronous: ClassVar[bool] = True
    decentralised: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True

    every: int

    def train(self, worker, problem):
        weights, _ = flatten_(problem.build_model(worker.device, worker.seed))
        for step, batch in enumerate(worker.batches(problem, self.batch_size), start=1):
            dist.all_reduce(weights.new_zeros(16))
            if step % self.every == 0:
                dist.all_reduce(weights)
            worker.observe(weights, samples=len(batch))


def run(setup):
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    assert execution.failure is None, execution.failure
    return {key.removeprefix("predicted/"): value for key, value in execution.metrics.items()}


def rare(every, *overrides):
    return run(replace(setup_of("algorithm=all_reduce", *SLOW, *overrides), algorithm=Rare(0.1, 1, every)))


@pytest.fixture(scope="module")
def model_bytes():
    return run(setup_of("algorithm=all_reduce", *TWO))["memory/weights_bytes"]


@pytest.mark.slow
def test_the_time_of_a_period_is_its_inner_steps_plus_one_synchronization(model_bytes):
    found = run(setup_of(*DILOCO, *SLOW))
    assert (found["period"], found["steps"], found["simulated_ranks"]) == (5, 5, 1)
    assert 1 < found["exchange_s"] / (model_bytes / BYTES_PER_S) < 1.25  # NCCL does not reach the full bandwidth
    assert 5 * found["step_s"] == pytest.approx(5 * found["inner_step_s"] + found["exchange_s"])
    assert found["compute_frac"] < 0.1 and "step_error_frac" not in found
    assert "separate replicas or slow links" in found["error_basis"]
    # AdamW has two moments, and the outer step has at least its weights and their momentum.
    assert found["memory/optimizer_bytes"] >= 3.99 * model_bytes


def test_an_undeclared_period_is_found_by_simulating_more_steps(model_bytes):
    found = rare(every=20)
    assert found["period"] == 20 and found["steps"] % 20 == 0
    assert 1 < 20 * found["step_s"] / (model_bytes / BYTES_PER_S) < 1.25
    assert "an algorithm of your own" in found["error_basis"]


@pytest.mark.parametrize(("steps", "seen"), [(7, "some workers sent nothing"), (12, "did not repeat")])
def test_too_few_steps_to_find_the_period_give_no_step_time(steps, seen):
    found = rare(8, f"budget.steps={steps}")
    assert "step_s" not in found and seen in found["unknown"] and "raise the budget" in found["unknown"]


@dataclass(frozen=True)
class Slower(LocalSGD):
    def steps(self, rounds, epoch):
        return 3 * self.period


def test_a_subclass_does_not_inherit_a_period():
    setup = setup_of("algorithm=local_sgd", "algorithm.period=2", *SLOW)
    assert run(replace(setup, algorithm=Slower(**vars(setup.algorithm))))["period"] == 6


def test_a_budget_shorter_than_the_declared_period_gives_no_rates():
    _, execution = executed(*DILOCO, *TWO, "budget.steps=5")
    summary = add_predicted_rates(execution.metrics | {"perf/samples_per_s": 1.0}, 100)
    assert "a period of 5 needs 7 steps" in summary["run/warning"]
    assert not {"predicted/step_s", "perf/samples_per_s"} & summary.keys()


def test_the_default_budget_covers_whole_periods():
    assert run(setup_of(*DILOCO, *TWO, "problem.samples=1"))["steps"] == 5


@pytest.mark.parametrize("setting", ["growth=1", "all_reduce_epochs=1"])
def test_a_period_that_changes_is_refused(setting):
    with pytest.raises(UserError, match=f"algorithm.{setting.split('=')[0]} must be 0 for a prediction"):
        setup_of(*DILOCO, f"algorithm.{setting}")


def test_replicas_that_differ_are_all_simulated():
    even, uneven = (run(setup_of(*DILOCO, *TWO, *more)) for more in ((), ("hardware.stragglers={1: 50.0}",)))
    assert uneven["simulated_ranks"] == 2 and uneven["inner_step_s"] > 2 * even["inner_step_s"]


def test_predictions_with_slow_links_report_no_known_error():
    assert "step_error_frac" in run(setup_of("algorithm=all_reduce", *TWO))
    assert "step_error_frac" not in run(setup_of("algorithm=all_reduce", *SLOW))


def test_asynchronous_workers_share_the_link_of_their_server(model_bytes):
    found = run(setup_of("algorithm=parameter_server", *SLOW))
    # In a step the server receives two gradients and sends two models: at best at once, at worst one after the other.
    assert 2 < found["step_s"] / (model_bytes / BYTES_PER_S) < 4.6
    assert found["step_samples"] == 2 and found["server_memory_bytes_max"] > 3 * model_bytes


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["federated algorithm.participation=0.04", "fedbuff algorithm.buffer_size=4"])
def test_a_round_sends_the_model_to_each_client_and_back(algorithm, model_bytes):
    algorithm = algorithm.replace("federated", "federated algorithm.queue_clients=true")
    found = run(setup_of(*f"algorithm={algorithm}".split(), *SLOW, "algorithm.local_epochs=1", "problem.samples=200"))
    assert found["round_bytes"] == pytest.approx(2 * 4 * model_bytes, rel=0.01)  # memory is counted in blocks
    assert 4 < found["round_s"] / (model_bytes / BYTES_PER_S) < 9.2
    assert found["round_s"] == pytest.approx(found["step_s"] * 4 * 2 / 2)  # 4 clients of 2 samples, on 2 workers
    summary = {f"predicted/{key}": value for key, value in found.items()} | {"time/clock": "virtual"}
    assert lines.period(summary).startswith("a round of")


FAMILIES = {
    "local_sgd algorithm.period=2 algorithm.group_size=2 algorithm.group_rounds=3": 6,
    "gossip algorithm/mixing=one_peer_exponential": 2,
    "gossip algorithm/inner=fsdp algorithm.inner.num_workers=2": 1,
    "stochastic_gradient_push": 2,
    "choco_sgd": 1,
    "ad_psgd": 1,
    "elastic_averaging algorithm.period=3": 3,
    "async_diloco algorithm.period=3 algorithm/inner=fsdp algorithm.inner.num_workers=2": 3,
    "parameter_server algorithm.consistency=synchronous algorithm.num_servers=2": 1,
    "parameter_server algorithm.consistency=backup_workers algorithm/inner=fsdp algorithm.inner.num_workers=2": 1,
}


@pytest.mark.slow
@pytest.mark.parametrize("settings", FAMILIES)
def test_every_algorithm_family_is_predicted_over_its_whole_period(settings):
    found = run(setup_of(*f"algorithm={settings}".split(), "problem.layers=1", "hardware.num_workers=4"))
    assert found["period"] == FAMILIES[settings] and found["steps"] % found["period"] == 0
    fractions = [found[f"{name}_frac"] for name in ("compute", "exposed_comm", "bubble", "host")]
    assert sum(fractions) == pytest.approx(1, abs=0.02)  # the windows of synchronous workers differ a little
