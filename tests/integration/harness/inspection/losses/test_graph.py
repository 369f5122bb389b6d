"""A sum or a mask that no dry run has shown gets a warning, and a harmless branch gets none."""

import pytest
import torch
from lasting import outcome_of
from own_losses import SAMPLES, SPLITS, by_pytorch, problem_of
from own_models import assert_equal, checked, executed
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from harness.inspection.losses.graph import ReductionWatch, collect_warnings, find_reductions

INPUTS, TARGETS = torch.randn(2, SAMPLES, 4, generator=torch.Generator().manual_seed(5), dtype=torch.float64)
TARGETS[[13, 14], 0] = -9  # the dry runs take other samples
DATA = TensorDataset(INPUTS, TARGETS)


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 6), nn.Tanh(), nn.Linear(6, 4)).double()


def add_rarely(term):
    def loss(outputs, targets):
        mean = F.mse_loss(outputs, targets)
        return mean + term(outputs - targets, targets < -5) if (targets < -5).any() else mean

    return loss


def keep_known(values, targets):
    return values[targets > -5]


def masked_elsewhere(outputs, targets):
    return F.mse_loss(keep_known(outputs, targets), keep_known(targets, targets))


WRONG = {
    "sum": (add_rarely(lambda errors, rare: errors[rare].abs().sum()), "sum"),
    "mask": (masked_elsewhere, "mean"),
}


@pytest.mark.parametrize("name", WRONG)
def test_a_run_warns_about_a_term_that_gets_another_weight_than_in_a_whole_batch(name, tmp_path):
    loss, kind = WRONG[name]
    problem = problem_of(network(), DATA, loss)
    warning = outcome_of(SPLITS["all_reduce"](checked, problem)[0], tmp_path).summary["run/warning"]
    assert f"had a {kind} over" in warning and "wrong weight" in warning
    trained = SPLITS["all_reduce"](executed, problem)[1][0]
    assert not torch.allclose(trained[3].bias, by_pytorch(network(), DATA, loss)["3.bias"])


@pytest.mark.slow(except_for=["pipeline"])
@pytest.mark.parametrize("split", ["pipeline", "accumulate", "ddp", "fsdp", "fsdp_plain", "data and tensor"])
def test_every_split_notices_the_sum_and_trains_its_fix_as_a_whole_batch(split):
    def fixed(outputs, targets):
        return F.mse_loss(outputs, targets) + (outputs - targets)[targets < -5].abs().sum()

    assert "run/unweighted_loss" in SPLITS[split](executed, problem_of(network(), DATA, WRONG["sum"][0]))[0].metrics
    execution, models = SPLITS[split](executed, problem_of(network(), DATA, fixed))
    assert "run/unweighted_loss" not in execution.metrics
    assert_equal(models[0].state_dict(), by_pytorch(network(), DATA, fixed))


def test_a_harmless_branch_trains_as_a_whole_batch_without_a_warning():
    loss = add_rarely(lambda errors, rare: errors[rare].abs().sum() / len(errors))
    execution, models = SPLITS["all_reduce"](executed, problem_of(network(), DATA, loss))
    assert "run/unweighted_loss" not in execution.metrics
    assert_equal(models[0].state_dict(), by_pytorch(network(), DATA, loss))


class Mul(torch.autograd.Function):
    """Its node is named like that of torch's product, but has no operand."""

    @staticmethod
    def forward(context, values):
        return 2 * values

    @staticmethod
    def backward(context, gradient):
        return 2 * gradient


TERMS = {
    "mean": (lambda outputs, model: outputs.abs().mean(), False),
    "samples second": (lambda outputs, model: outputs.T.abs().mean(), False),
    "sum of means": (lambda outputs, model: outputs.abs().mean(0).sum(), False),
    "divided first": (lambda outputs, model: (outputs / len(outputs)).abs().sum(), False),
    "reciprocal": (lambda outputs, model: 1 / len(outputs) * outputs.abs().sum(), False),
    "times zero": (lambda outputs, model: outputs.sum() * 0, False),
    "empty": (lambda outputs, model: outputs[:0].sum(), False),
    "penalty": (lambda outputs, model: 0.1 * (model[0].weight @ model[0].weight.T).square().sum(), False),
    "scaled sum": (lambda outputs, model: 0.01 * outputs.abs().sum(), True),
    "user's function": (lambda outputs, model: Mul.apply(outputs).sum(), True),
    "summing loss": (lambda outputs, model: F.smooth_l1_loss(outputs, TARGETS[:5], reduction="sum"), True),
    "some rows": (lambda outputs, model: outputs[:3].abs().mean(), True),
}


@pytest.mark.parametrize("name", TERMS)
def test_a_new_term_is_judged_by_its_place_in_the_graph(name):
    term, needs_weight = TERMS[name]
    model = network()
    outputs = model(INPUTS[:5])
    with collect_warnings() as warnings:
        ReductionWatch(()).check(find_reductions(outputs.square().mean() + term(outputs, model)), samples=5)
    assert len(warnings) == needs_weight
