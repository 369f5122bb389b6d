"""Users' own algorithms and optimizers get random streams, buffers and shapes without asking for them."""

import random
from dataclasses import dataclass, replace

import numpy as np
import own_models
import pytest
import torch
from commands import command
from own_models import Architecture, assert_equal, problem_of
from pages import arguments, shown, write_study
from run_models import restore_models
from torch import nn
from torch.nn.utils import parameters_to_vector

from algorithms.all_reduce import AllReduce
from algorithms.base import Algorithm
from algorithms.flat import flatten_
from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.step.gradient import squared_norm
from harness.errors import UserError
from harness.inspection.traits import find_traits
from harness.rules import given_settings
from harness.runner.program.making import make_program


@dataclass(frozen=True)
class Adafactor(Optimizer):
    def over(self, parameters, learning_rate):
        return torch.optim.Adafactor(parameters, learning_rate)


@dataclass(frozen=True)
class KnowsOnlyVectors(Algorithm):
    synchronous = True

    def train(self, worker, problem):
        weights, gradient = flatten_(model := problem.build_model(worker.device, worker.seed))
        descent = FlatOptimizer(Adafactor(0.0), weights, gradient, self.learning_rate)
        for batch in worker.batches(problem, self.batch_size):
            problem.loss(model, batch).backward()
            descent.step()
            gradient.zero_()
            worker.barrier()
            worker.conclude(f"train/draws_{worker.rank}", [torch.rand(()).item(), np.random.randn(), random.random()])
            worker.observe(parameters_to_vector(model.parameters()), len(batch))  # with the frozen ones


@dataclass(frozen=True)
class WithOwnField(AllReduce):
    max_grad_norm: float = 100.0  # a field of the user's with the name of one of ours


def executed(algorithm, problem, *overrides, workers):
    setup, _ = own_models.checked(problem, "algorithm=all_reduce", *overrides, workers=workers)
    setup = replace(setup, algorithm=algorithm(setup.algorithm))
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    assert execution.failure is None, execution.failure
    return execution


def with_vectors(usual):
    return KnowsOnlyVectors(usual.learning_rate, usual.batch_size)


@pytest.mark.parametrize(
    ("algorithm", "optimizer"), [(with_vectors, "adafactor"), (lambda usual: WithOwnField(**vars(usual)), "sgd")]
)
def test_an_algorithm_written_for_flat_vectors_equals_the_plain_loop(algorithm, optimizer):
    problem = problem_of(Architecture(frozen=0, norm="BatchNorm1d"))
    ((model,),) = restore_models(problem, 0, executed(algorithm, problem, workers=1).observations)
    assert_equal(model.state_dict(), own_models.by_pytorch(problem, optimizer))


def test_each_rank_has_its_own_random_stream_which_is_equal_in_real_and_simulated_runs():
    runs = (executed(with_vectors, problem_of(Architecture()), *real, workers=2) for real in ([], ["hardware=cpu"]))
    simulated, real = ([*run.metrics["train/draws_0"], *run.metrics["train/draws_1"]] for run in runs)
    assert simulated == real and len(set(real)) == 6


def test_optional_settings_at_their_defaults_keep_the_identity_of_earlier_runs():
    gossip = own_models.checked(problem_of(Architecture()), "algorithm=gossip")[0].algorithm
    assert [*given_settings(gossip)] == ["learning_rate", "batch_size", "overlap", "mixing", "optimizer", "schedule"]
    assert given_settings(gossip)["optimizer"] == {"weight_decay": 0.0}
    assert given_settings(replace(gossip, max_grad_norm=1.0))["max_grad_norm"] == 1.0


def test_the_norm_of_a_long_gradient_keeps_the_precision_of_float32():
    gradient = torch.randn(10_000_001, generator=torch.Generator().manual_seed(0))
    assert float(squared_norm(gradient)) == pytest.approx(float(gradient.double().square().sum()), rel=1e-5)


@pytest.mark.parametrize(
    ("layers", "message"),
    [
        (lambda: [nn.Linear(1, 1), nn.Linear(1, 1).double()], "1.weight is torch.float64, and 0.weight is"),
        (lambda: [nn.LazyLinear(1)], "0.weight has no shape yet"),
        (lambda: [nn.Linear(1, 1).requires_grad_(False)], "no parameter with requires_grad=True"),
    ],
)
def test_parameters_that_cannot_be_trained_are_refused(layers, message):
    with pytest.raises(UserError, match=message):
        find_traits(model := nn.Sequential(*layers()), lambda: model(torch.ones(2, 1)).sum())


@pytest.mark.slow
def test_the_guide_names_a_torch_optimizer_in_yaml(tmp_path):
    write_study("docs/guides/optimizers.md", tmp_path)
    (line,) = shown("docs/guides/optimizers.md#Optimizers")
    outcome = command(*arguments(line, tmp_path), "budget.epochs=0.1", "tracking=files", runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    assert "optimizer=radam" in outcome.stdout and "speedup" in outcome.stdout, outcome.stdout
