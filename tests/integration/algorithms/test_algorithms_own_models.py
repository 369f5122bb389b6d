"""Algorithms that do not split the model train any `nn.Module` as plain PyTorch does."""

from dataclasses import dataclass, replace

import own_models
import plain_loop
import pytest
import torch
from commands import forked_torchrun
from hypothesis import given, settings
from hypothesis import strategies as st
from own_models import (
    ADAMW,
    EVERYTHING,
    OPTIMIZERS,
    Architecture,
    Own,
    assert_equal,
    by_pytorch,
    by_twinclock,
    executed,
    problem_of,
)
from torch import nn

from harness.errors import UserError
from harness.runner.evaluation.snapshots import evaluate_snapshots

SERVERS = "algorithm=parameter_server algorithm.consistency=synchronous algorithm.num_servers=2"
MINIBATCH_SGD = ["algorithm=all_reduce", "algorithm=ddp", "algorithm=zero1", "algorithm=zero1_plain", SERVERS]
SGD_ALONE = ["sgd", "local_sgd", "gossip", "stochastic_gradient_push", "choco_sgd", "ad_psgd", "parameter_server"]
CLIENTS = "algorithm.num_clients=4"
OTHERS = {
    **dict.fromkeys(["gossip", "ad_psgd", "parameter_server", "stochastic_gradient_push"], ""),
    **dict.fromkeys(["diloco", "elastic_averaging"], "algorithm.period=2"),
    **dict.fromkeys(["hogwild", "svrg"], "hardware=sim_cpu budget.epochs=2"),
    "federated": f"{CLIENTS} algorithm.participation=0.5",
    "fedbuff": f"{CLIENTS} algorithm.buffer_size=2",
    "ensemble": "algorithm.members=3",
    "hyperparameter_search": "algorithm.strategy=successive_halving algorithm.trials=4 algorithm.reduction=2 "
    "algorithm.space.batch_size=null algorithm.space.momentum=null budget.epochs=2",
}
MAX_NORM = 0.3  # below the norms of most gradients here
CLIPPED = f"algorithm.max_grad_norm={MAX_NORM}"
BATCH_NORM = Architecture(norm="BatchNorm1d")
RANDOM = Architecture(depth=3, tied=True, frozen=1, unused=True, norm="BatchNorm1d", dropout=0.3, augmented=True)


def assert_as_plain_loop(algorithm, architecture, optimizer, workers, accumulate):
    problem, chosen = problem_of(architecture), [*OPTIMIZERS[optimizer], CLIPPED, f"algorithm.accumulate={accumulate}"]
    found = by_twinclock(problem, *algorithm.split(), *chosen, workers=workers)
    assert_equal(found, by_pytorch(problem, optimizer, max_grad_norm=MAX_NORM))


@pytest.mark.slow(except_for=["algorithm=zero1"])
@pytest.mark.parametrize("algorithm", MINIBATCH_SGD)
def test_data_parallel_algorithms_equal_the_plain_loop(algorithm):
    assert_as_plain_loop(algorithm, EVERYTHING, "groups", workers=2, accumulate=2)
    assert_as_plain_loop(algorithm, EVERYTHING, "adafactor", workers=3, accumulate=1)
    # The optimizer has a flat vector until the expert idles.
    assert_as_plain_loop(algorithm, Architecture(expert=True), "adamw", workers=2, accumulate=1)


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", MINIBATCH_SGD)
@settings(max_examples=4, derandomize=True, database=None)
@given(own_models.architectures, st.sampled_from(["sgd", "adamw", "groups"]), st.integers(2, 3), st.integers(1, 3))
def test_random_architectures_train_as_in_the_plain_loop(algorithm, architecture, optimizer, workers, accumulate):
    assert_as_plain_loop(algorithm, architecture, optimizer, workers, accumulate)


@pytest.mark.slow(except_for=["algorithm=zero1_plain"])
@pytest.mark.parametrize("algorithm", ["algorithm=ddp algorithm.bucket_bytes=64", "algorithm=zero1_plain", SERVERS])
def test_real_workers_agree_on_unused_parameters(algorithm):
    found = by_twinclock(problem_of(EVERYTHING), *algorithm.split(), *ADAMW, CLIPPED, "hardware=cpu")
    assert_equal(found, by_pytorch(problem_of(EVERYTHING), "adamw", max_grad_norm=MAX_NORM))


@pytest.mark.slow(except_for=["hogwild"])
@pytest.mark.parametrize("algorithm", [*SGD_ALONE, "hogwild"])
def test_one_worker_equals_the_plain_loop(algorithm):
    problem, optimizer = problem_of(EVERYTHING), "sgd" if algorithm == "hogwild" else "groups"
    chosen = [*OPTIMIZERS[optimizer], CLIPPED, "algorithm.accumulate=5", "hardware=sim_cpu"]
    found = by_twinclock(problem, f"algorithm={algorithm}", *chosen, workers=1)
    assert_equal(found, by_pytorch(problem, optimizer, max_grad_norm=MAX_NORM))


@pytest.mark.slow(
    except_for=[
        "algorithm=zero1_plain",
        "algorithm=parameter_server algorithm.consistency=synchronous algorithm.num_servers=2",
    ]
)
@pytest.mark.parametrize("algorithm", MINIBATCH_SGD)
def test_muon_equals_the_plain_loop(algorithm):
    found = by_twinclock(problem_of(EVERYTHING), *algorithm.split(), *OPTIMIZERS["muon"])
    assert_equal(found, by_pytorch(problem_of(EVERYTHING), "muon"), atol=1e-4)  # bfloat16's 2^-8 of updates of 0.02


@pytest.mark.parametrize("algorithm", ["sgd", "all_reduce", "ddp"])
def test_autocast_equals_the_plain_loop(algorithm):
    problem = problem_of(Architecture(), "float32")
    found = by_twinclock(problem, f"algorithm={algorithm}", "algorithm.autocast=bfloat16", workers=1)
    assert_equal(found, by_pytorch(problem, "sgd", autocast=True), atol=2e-7)  # float32's rounding of weights
    with pytest.raises(AssertionError):
        assert_equal(found, by_pytorch(problem, "sgd"), atol=2e-7)


@pytest.mark.slow
def test_batch_norm_equals_ddp_under_torchrun(tmp_path):
    problem, file = problem_of(BATCH_NORM), tmp_path / "job.pt"
    torch.save((*own_models.job(problem), "groups", own_models.LEARNING_RATE), file)
    judged = forked_torchrun(2, plain_loop.__file__, file)
    assert judged.returncode == 0, judged.stderr
    for algorithm in [*MINIBATCH_SGD, "algorithm=fsdp", "algorithm=fsdp_plain"]:
        assert_equal(by_twinclock(problem, *algorithm.split(), *OPTIMIZERS["groups"]), torch.load(file))


@pytest.mark.slow(except_for=["diloco"])
@pytest.mark.parametrize("algorithm", ["ddp", "diloco", "federated"])
def test_real_and_simulated_runs_have_equal_weights_with_dropout_and_augmentation(algorithm):
    chosen = [f"algorithm={algorithm}", *OTHERS.get(algorithm, "").split()]
    assert_equal(by_twinclock(problem_of(RANDOM), *chosen, "hardware=cpu"), by_twinclock(problem_of(RANDOM), *chosen))


@pytest.mark.slow(except_for=["gossip"])
@pytest.mark.parametrize("algorithm", OTHERS)
def test_every_family_trains_buffers_and_keeps_frozen_and_unused_parameters(algorithm):
    problem, decay = problem_of(RANDOM), [] if algorithm in ("hogwild", "svrg") else ADAMW
    found = by_twinclock(problem, f"algorithm={algorithm}", *OTHERS[algorithm].split(), *decay, CLIPPED)
    initial = own_models.job(problem)[0].state_dict()
    kept = {name for name in found if torch.allclose(found[name], initial[name], rtol=1e-12, atol=0)}
    assert kept == {"1.0.weight", "1.0.bias", "3.spare"}


@pytest.mark.slow(except_for=["ensemble"])
@pytest.mark.parametrize("algorithm", ["federated", "ensemble", "hyperparameter_search"])
def test_random_layers_do_not_make_results_depend_on_the_number_of_workers(algorithm):
    problem, chosen = problem_of(RANDOM), [f"algorithm={algorithm}", *OTHERS[algorithm].split()]
    alone, together = (executed(problem, *chosen, workers=workers, replicas=2)[1] for workers in (1, 2))
    with torch.no_grad():
        assert problem.evaluate_ensemble(together) == pytest.approx(problem.evaluate_ensemble(alone), rel=1e-12)


def test_a_federated_server_averages_the_statistics_of_its_clients():
    problem = problem_of(BATCH_NORM)
    chosen = ["algorithm.num_clients=7", "algorithm.participation=1", "algorithm.local_epochs=1"]
    found = by_twinclock(problem, "algorithm=federated", *chosen, replicas=1)  # one step of each, of 8 or 9 samples
    model = own_models.job(problem)[0]
    model(problem.data[0])
    assert_equal(found["0.2.running_mean"], model[0][2].running_mean)


@pytest.mark.parametrize("algorithm", ["all_reduce", "parameter_server"])
def test_compression_leaves_an_unused_parameter_alone(algorithm):
    problem = problem_of(EVERYTHING)
    found = by_twinclock(problem, f"algorithm={algorithm}", "algorithm/compression=sign", *ADAMW)
    assert torch.equal(found["4.spare"], own_models.job(problem)[0][4].spare)


@pytest.mark.parametrize("algorithm", ["all_reduce", "zero1_plain"])
def test_a_frozen_layer_costs_no_bytes_and_no_optimizer_state(algorithm):
    pair = Architecture(depth=3, frozen=0), Architecture(depth=2)
    frozen, without = (executed(problem_of(each), f"algorithm={algorithm}", *ADAMW)[0] for each in pair)
    assert frozen.workers[0].sent_bytes == without.workers[0].sent_bytes > 0
    assert frozen.metrics["mem/optimizer_bytes_max"] == without.metrics["mem/optimizer_bytes_max"] > 0


def test_evaluation_is_in_eval_mode_with_the_trained_statistics():
    problem = problem_of(replace(BATCH_NORM, dropout=0.5))
    execution, (trained,) = executed(problem, "algorithm=ddp")
    model = own_models.job(problem)[0].eval()
    model.load_state_dict(trained.state_dict())
    with torch.no_grad():
        assert evaluate_snapshots(problem, 0, execution.observations) == [problem.evaluate(model)]


@pytest.mark.slow(except_for=["ddp"])
@pytest.mark.parametrize("algorithm", ["ddp", "zero1"])
def test_a_last_single_sample_is_dropped_if_batch_norm_cannot_take_it(algorithm):
    chosen = problem_of(BATCH_NORM), f"algorithm={algorithm}", *ADAMW
    assert_equal(by_twinclock(*chosen, f"budget.epochs={62 / 60}"), by_twinclock(*chosen))


class Odd(nn.Module):
    """It has a sparse embedding, a scalar, a buffer that it replaces and a frozen parameter that it rewrites."""

    def __init__(self):
        super().__init__()
        self.table, self.scale = nn.Embedding(2, 4, sparse=True), nn.Parameter(torch.ones(()))
        self.average = nn.Parameter(torch.zeros(()), requires_grad=False)
        self.register_buffer("calls", torch.zeros(()))

    def forward(self, inputs):
        self.calls = self.calls + 1
        self.average.data.lerp_(self.scale.data, 0.5)
        return self.scale * inputs + self.table((inputs[:, 0] > 0).long()) / self.calls


@dataclass(frozen=True)
class OddProblem(Own):
    def build_model(self, device, seed):
        return Odd().double()  # it does not seed

    def loss(self, model, samples):
        assert type(model) is Odd
        return super().loss(model, samples)


@pytest.mark.parametrize("algorithm", ["all_reduce", "ddp"])
def test_a_module_that_updates_its_own_state_equals_the_plain_loop(algorithm):
    problem = problem_of(Architecture(), kind=OddProblem)
    torch.manual_seed(0)
    expected = plain_loop.train(Odd().double(), own_models.job(problem)[1], "sgd", own_models.LEARNING_RATE)
    assert_equal(by_twinclock(problem, f"algorithm={algorithm}"), expected)


NAMED = "algorithm/optimizer=torch algorithm.optimizer.name="


@pytest.mark.parametrize(
    ("chosen", "message"),
    [
        ("algorithm.accumulate=4", "algorithm.batch_size .*at least 8.*BatchNorm layer 0.2"),
        ("algorithm.autocast=bfloat16", "algorithm.autocast must be null with problem.dtype=float64"),
        (f"{NAMED}torch.optim.Muon", "cannot take the parameter 0.0.bias .* use algorithm/optimizer=muon"),
        (f"{NAMED}torch.optim.LBFGS", "LBFGS, which needs a closure"),
        (f"{NAMED}torch.optim.Adan", "algorithm.optimizer.name must name a subclass"),
        (f"{NAMED}torch.optim.SGD +algorithm.optimizer.options.beta=1", "unexpected keyword argument 'beta'"),
        ("algorithm.optimizer.groups=[{weight_decay:0}]", "algorithm.optimizer.groups must each have names or"),
        ("algorithm.optimizer.groups=[{max_ndim:1,decay:0}]", "groups.*weight_decay.*got 'decay'"),
    ],
)
def test_unsupported_models_are_refused_before_the_run(chosen, message):
    with pytest.raises(UserError, match=message):
        own_models.checked(problem_of(BATCH_NORM), "algorithm=ddp", *chosen.split())


def test_a_parameter_group_that_selects_no_parameter_gets_a_note():
    _, notes = own_models.checked(problem_of(BATCH_NORM), "algorithm=ddp", "algorithm.optimizer.groups=[{max_ndim:0}]")
    assert any("selects no parameter; their names are like 0.0.weight" in note for note in notes)
