"""A loss with a count that no dry run has found is refused until it is declared, and then trains as a whole batch."""

from dataclasses import dataclass

import pytest
import torch
from own_losses import (
    SAMPLES,
    SPLITS,
    WEIGHTS,
    Split,
    by_pytorch,
    each_token,
    padded,
    problem_of,
    tagger,
    tokens,
)
from own_models import GLOBAL_BATCH, Architecture, Own, assert_equal, by_twinclock, checked
from own_models import problem_of as problem_class
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from harness.errors import UserError
from harness.problems.base import Problem

COUNT = f"{__name__}.count"
DATA = padded([0, 0, 0, 0, 0, 0, 1, 5, 3, 2, 4, 1] * 3)  # in every batch, some parts have no labels


def weigh(labels):
    return WEIGHTS[labels.clamp(min=0)] * (labels >= 0)


def count(labels):
    return weigh(labels).sum()


def normalised(scores, labels):
    return (each_token(scores, labels) * weigh(labels) / count(labels)).sum()


SPELLINGS = {
    "divided last": normalised,
    "by their mean": lambda scores, labels: (each_token(scores, labels) * weigh(labels) / weigh(labels).mean()).mean(),
    "reciprocal": lambda scores, labels: (each_token(scores, labels) * weigh(labels)).sum() * count(labels) ** -1,
    "norm": lambda scores, labels: (each_token(scores, labels) * F.normalize(weigh(labels), 1, (0, 1))).sum(),
}


@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.parametrize("spelling", SPELLINGS)
def test_every_spelling_of_a_weighted_mean_needs_its_count_and_is_confirmed_with_it(spelling, dtype):
    parts = tagger(), DATA, SPELLINGS[spelling]
    assert problem_of(*parts, dtype=dtype).loss_terms.needed_share is not None
    assert not problem_of(*parts, dtype=dtype, counting=COUNT).loss_terms.difference


def test_only_a_run_that_divides_its_batches_is_refused():
    problem = problem_of(tagger(), DATA, normalised)
    with pytest.raises(UserError, match=r"not by their samples: set problem\.counting to a function"):
        SPLITS["all_reduce"](checked, problem)
    checked(problem, "algorithm=local_sgd")
    SPLITS["all_reduce"](checked, problem_of(tagger(), DATA, normalised, counting="never"))


@pytest.mark.slow(except_for=["all_reduce", "pipeline"])
@pytest.mark.parametrize("split", SPLITS)
def test_a_declared_count_gives_the_gradient_of_the_whole_batch(split):
    trained = SPLITS[split](by_twinclock, problem_of(tagger(), DATA, normalised, counting=COUNT))
    assert_equal(trained, by_pytorch(tagger(), DATA, normalised))


@pytest.mark.slow
def test_real_workers_use_a_declared_count():
    problem = problem_of("own_losses.tagger", "own_losses.padded", f"{__name__}.normalised", counting=COUNT)
    trained = Split("algorithm=ddp hardware=cpu", 2, 2)(by_twinclock, problem)
    assert_equal(trained, by_pytorch(tagger(), padded(), normalised))


def test_a_declared_count_gives_the_loss_of_the_whole_set():
    problem = problem_of(tagger(), DATA, normalised, counting=COUNT, minibatch_size=5)
    expected = normalised(tagger()(DATA.tensors[0]), DATA.tensors[1]).item()
    assert problem.evaluate(tagger())["train/loss"] == pytest.approx(expected, rel=1e-12)


@pytest.mark.parametrize(
    ("counting", "message"),
    [
        ("builtins.len", r"and not by what problem\.counting returns"),
        (f"{__name__}.weigh", r"problem\.counting must return one finite number"),
        ("allways", r"problem\.counting must be one of auto, .*got 'allways'"),
    ],
)
def test_a_wrong_count_is_refused(counting, message):
    with pytest.raises(UserError, match=message):
        SPLITS["all_reduce"](checked, problem_of(tagger(), DATA, normalised, counting=counting))


def test_halves_that_weigh_the_same_by_chance_confirm_nothing():
    def loss(outputs, targets):
        weights = 1 + (targets[:, 0] < 1)
        return ((outputs - targets).square().sum(1) * weights / weights.sum()).sum()

    torch.manual_seed(0)
    targets = 2 + torch.rand(SAMPLES, 2)
    targets[5::6, 0] = 0.5  # the first batch of the dry runs has none of these samples
    problem = problem_of(nn.Linear(4, 2), TensorDataset(torch.randn(SAMPLES, 4), targets), loss)
    assert problem.loss_terms.needed_share in (pytest.approx(0.4), pytest.approx(0.6))


def dice(scores, labels):
    predicted = scores.softmax(2)[..., 0]
    return 1 - 2 * (predicted * (labels == 0)).sum() / (predicted.sum() + (labels == 0).sum())


UNSPLITTABLE = {
    "dice": dice,
    "dice and labels": lambda scores, labels: dice(scores, labels) + tokens(scores, labels),
    "root": lambda scores, labels: (scores[..., 0] - labels.clamp(min=0)).square().mean().sqrt(),
    "logarithm": lambda scores, labels: (scores[..., 0] - labels.clamp(min=0)).square().mean().log(),
}


@pytest.mark.parametrize("name", UNSPLITTABLE)
def test_a_loss_that_no_count_explains_is_averaged_as_by_ddp(name):
    loss = UNSPLITTABLE[name]
    data = padded([1, 5, 3, 2] * 6 + [5, 4, 1] * 4)

    def averaged(scores, labels):
        parts = zip(scores.split(GLOBAL_BATCH // 3), labels.split(GLOBAL_BATCH // 3), strict=True)
        return sum(loss(*part) for part in parts) / 3

    trained = SPLITS["all_reduce"](by_twinclock, problem_of(tagger(), data, loss))
    assert_equal(trained, by_pytorch(tagger(), data, averaged))


@dataclass(frozen=True)
class Undeclared(Own):
    """A problem class that computes its loss from indices."""

    gather = Problem.gather

    def build_model(self, device, seed):
        return tagger().to(device)

    @property
    def num_samples(self):
        return SAMPLES

    def loss(self, model, samples):
        inputs, labels = (tensor[samples] for tensor in DATA.tensors)
        return normalised(model(inputs), labels)


@dataclass(frozen=True)
class Declared(Undeclared):
    def counting(self, samples):
        return count(DATA.tensors[1][samples])


def test_a_problem_class_declares_its_count_by_a_method():
    with pytest.raises(UserError, match=r"give the problem a method counting\(self, samples\)"):
        SPLITS["all_reduce"](checked, problem_class(Architecture(), kind=Undeclared))
    trained = SPLITS["all_reduce"](by_twinclock, problem_class(Architecture(), kind=Declared))
    assert_equal(trained, by_pytorch(tagger(), DATA, normalised))
