"""Losses that branch, clamp or transform their labels, on data in which few samples show what they do."""

import copy

import numpy as np
import pytest
import torch
from own_losses import SAMPLES, SPLITS, WEIGHTS, by_pytorch, problem_of
from own_models import assert_equal, by_twinclock, checked
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

_drawn = torch.Generator().manual_seed(5)
INPUTS, VALUES = torch.randn(2, SAMPLES, 4, generator=_drawn, dtype=torch.float64)
CLASSES = torch.randint(4, (SAMPLES,), generator=_drawn)
RARE = torch.isin(torch.arange(SAMPLES), torch.tensor([1, 2, 3, 13, 14, 30]))
SOME_MISSING = VALUES.masked_fill(
    torch.rand(SAMPLES, 4, generator=_drawn) < torch.tensor([0.8, 0.5, 0.5, 0]), torch.nan
)


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 6), nn.Tanh(), nn.Linear(6, 4)).double()


def detection(scores, positive):
    return F.binary_cross_entropy_with_logits(scores, positive, reduction="sum") / positive.sum().clamp(min=1).double()


def tasks(outputs, targets):
    loss = 0
    for task in range(4):
        known = ~targets[:, task].isnan()
        if known.any():
            loss = loss + (1 + task) * F.mse_loss(outputs[known, task], targets[known, task])
    return loss


def early_return(scores, labels):
    if not (labels >= 0).any():
        return scores.sum() * 0
    return F.cross_entropy(scores[labels >= 0], labels[labels >= 0])


def chunked(scores, labels):
    chunks = zip(scores.split(5), labels.split(5), strict=True)
    return sum(F.cross_entropy(*chunk, reduction="sum") for chunk in chunks) / (labels >= 0).sum()


with torch.no_grad():
    MOSTLY_RIGHT = network()(INPUTS) + 3 * RARE[:, None]

JOBS = {
    "clamped divisor": (detection, RARE[:, None].expand(-1, 4).double()),
    "skipped tasks": (tasks, SOME_MISSING),
    "early return": (early_return, CLASSES.masked_fill(~RARE, -1)),
    "chunks": (chunked, CLASSES.masked_fill(RARE, -100)),
    "shifted classes": (
        lambda scores, labels: F.cross_entropy(scores, labels - 1, ignore_index=-1),
        (CLASSES + 1) * ~RARE,
    ),
    "weights of zero": (lambda *both: F.cross_entropy(*both, WEIGHTS * (WEIGHTS == 0.5), label_smoothing=0.1), CLASSES),
    "bytes": (lambda *both: F.cross_entropy(*both, WEIGHTS), CLASSES.byte()),
    "mostly no gradient": (lambda outputs, targets: ((outputs - targets).abs() - 0.5).relu().sum(), MOSTLY_RIGHT),
}


@pytest.mark.slow(except_for=["early return-all_reduce", "shifted classes-all_reduce"])
@pytest.mark.parametrize("split", ["all_reduce", pytest.param("ddp", marks=pytest.mark.slow)])
@pytest.mark.parametrize("name", JOBS)
def test_with_rare_labels_training_and_evaluation_match_whole_batches(name, split):
    (loss, targets), model = JOBS[name], network()
    problem = problem_of(model, data := TensorDataset(INPUTS, targets), loss, minibatch_size=2)
    assert_equal(SPLITS[split](by_twinclock, problem), by_pytorch(model, data, loss))
    with torch.no_grad():
        assert problem.evaluate(model)["train/loss"] == pytest.approx(float(loss(model(INPUTS), targets)), abs=1e-12)


def test_the_loss_includes_tasks_that_never_occur_in_the_same_batch():
    targets = VALUES.masked_fill(torch.arange(SAMPLES)[:, None] // 10 != torch.arange(4), torch.nan)
    problem = problem_of(model := network(), TensorDataset(INPUTS, targets), tasks, minibatch_size=7)
    with torch.no_grad():
        assert problem.evaluate(model)["train/loss"] == pytest.approx(float(tasks(model(INPUTS), targets)), abs=1e-12)


def test_a_loss_term_that_the_dry_run_has_not_seen_stops_the_run(monkeypatch):
    monkeypatch.setattr("harness.problems.data.INSPECTED_SAMPLES", 4)
    targets = VALUES.masked_fill(~RARE[:, None] & (torch.arange(4) == 0), torch.nan)
    data = [*zip(INPUTS, targets, strict=True)]
    with pytest.raises(AssertionError, match=r"was not computed in the dry runs.*problem\.counting=never"):
        SPLITS["all_reduce"](by_twinclock, problem_of(network(), data, tasks))
    by_samples = problem_of(network(), data, tasks, counting="never")
    assert any("counting=never" in note for note in SPLITS["all_reduce"](checked, by_samples)[1])
    assert all(each.isfinite().all() for each in SPLITS["all_reduce"](by_twinclock, by_samples).values())


class WithAuxiliaryHead(nn.Linear):
    def forward(self, inputs):
        return (super().forward(inputs), inputs) if self.training else super().forward(inputs)


def test_a_loss_may_run_another_line_of_code_in_eval_mode():
    def loss(outputs, labels):
        if isinstance(outputs, tuple):
            return F.cross_entropy(outputs[0], labels) + 0.4 * F.cross_entropy(outputs[1], labels)
        return F.cross_entropy(outputs, labels)

    model, labels = WithAuxiliaryHead(4, 4).double(), CLASSES.masked_fill(RARE, -100)
    problem, model = problem_of(model, TensorDataset(INPUTS, labels), loss), copy.deepcopy(model).eval()
    with torch.no_grad():
        assert problem.evaluate(model)["train/loss"] == pytest.approx(float(loss(model(INPUTS), labels)), abs=1e-12)


def test_the_dry_run_terminates_for_a_loss_with_rejection_sampling():
    def ranking(scores, labels):
        negatives = labels.clone()
        while (clashes := negatives == labels).any():
            negatives[clashes] = torch.randint(4, (int(clashes.sum()),))
        return F.softplus(scores.gather(1, negatives[:, None]) - scores.gather(1, labels[:, None])).mean()

    assert not problem_of(network(), TensorDataset(INPUTS, CLASSES), ranking).loss_terms.difference


def test_numpy_noise_does_not_make_a_mean_loss_look_like_a_sum():
    def noisy(outputs, targets):
        return (
            (outputs - targets + 0.1 * torch.from_numpy(np.random.randn(len(targets), 4))) ** 2 / len(targets)
        ).sum()

    problem = problem_of(network(), TensorDataset(INPUTS, VALUES), noisy)
    assert not problem.loss_terms.is_weighted
    assert any("not known whether it can be split" in note for note in SPLITS["all_reduce"](checked, problem)[1])
