"""However a batch is divided, a step has the gradient of a plain loop on the whole batch, or the run says otherwise."""

from dataclasses import dataclass
from functools import partial

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from own_losses import (
    CLASSES,
    LOSSES,
    SAMPLES,
    SPLITS,
    TOKENS,
    Gated,
    OwnLoss,
    Split,
    by_pytorch,
    padded,
    problem_of,
    tagger,
    tokens,
)
from own_models import Architecture, Own, assert_equal, by_twinclock, checked, executed
from own_models import problem_of as problem_class
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from harness.errors import UserError
from harness.problems.base import Problem

SLOW = pytest.mark.slow


def pairs(first, second):
    """Each of both once by default, and all other pairs as slow tests."""
    count = max(len(first), len(second))
    usual = {([*first][number % len(first)], [*second][number % len(second)]) for number in range(count)}
    return [pytest.param(a, b, marks=() if (a, b) in usual else SLOW) for a in first for b in second]


def trains_as_pytorch(split, model, data, loss, **more):
    assert_equal(split(by_twinclock, problem_of(model, data, loss, **more)), by_pytorch(model, data, loss))


@pytest.mark.slow(except_for=["clamped-one replica", "weighted by hand-pipeline"])
@pytest.mark.parametrize(("loss", "split"), pairs(LOSSES, SPLITS))
def test_a_split_batch_has_the_gradient_of_the_whole_batch(loss, split):
    trains_as_pytorch(SPLITS[split], tagger(), padded(), LOSSES[loss])


@pytest.mark.parametrize("examples", [3, pytest.param(80, marks=SLOW)])
def test_random_masks_class_weights_and_splits_train_as_a_whole_batch_does(examples):
    @settings(max_examples=examples, deadline=None)
    @given(
        st.lists(st.sampled_from([TOKENS, 0, 0, 1, 3]), min_size=SAMPLES, max_size=SAMPLES),
        st.none() | st.lists(st.floats(0.1, 10), min_size=CLASSES, max_size=CLASSES),
        st.sampled_from(["mean", "mean", "sum"]),
        st.sampled_from([*SPLITS]),
    )
    def trains(lengths, weights, reduction, split):
        loss = partial(tokens, weight=weights and torch.tensor(weights).double(), reduction=reduction)
        trains_as_pytorch(SPLITS[split], tagger(), padded(lengths), loss)

    trains()


@pytest.mark.slow(except_for=["pipeline"])
@pytest.mark.parametrize("split", ["pipeline", "fsdp_plain", pytest.param("ddp", marks=SLOW)])
def test_a_loss_that_a_layer_injects_counts_once(split):
    trains_as_pytorch(SPLITS[split], tagger(Gated(4, 4)), padded(), tokens)


@pytest.mark.slow(except_for=["sum-ddp"])
@pytest.mark.parametrize(("reduction", "split"), [("mean", "fsdp"), ("sum", "ddp")])
def test_a_model_may_compute_its_loss_with_a_penalty(reduction, split):
    trains_as_pytorch(SPLITS[split], OwnLoss(reduction), padded(), "model")


@pytest.mark.slow(except_for=["ddp", "fsdp_plain"])
@pytest.mark.parametrize("split", ["ddp", "fsdp", "fsdp_plain", "pipeline"])
def test_labels_that_no_rule_covers_are_counted_by_a_forward_pass_of_the_loss(split):
    trains_as_pytorch(SPLITS[split], tagger(), padded(), tokens, counting="forward")


def test_counting_by_a_forward_pass_changes_neither_buffers_nor_dropout():
    model = tagger(nn.BatchNorm1d(TOKENS), nn.Dropout(0.5))
    by_rule, by_pass = (problem_of(model, padded(), tokens, counting=each) for each in ("auto", "forward"))
    assert_equal(SPLITS["accumulate"](by_twinclock, by_pass), SPLITS["accumulate"](by_twinclock, by_rule))
    assert any("extra forward pass" in note for note in SPLITS["accumulate"](checked, by_pass)[1])


@SLOW
@pytest.mark.parametrize("split", ["ddp", "fsdp_plain", "pipeline"])
def test_real_workers_weight_their_batches_too(split):
    named = "own_losses.tagger", "own_losses.padded", "own_losses.several"  # other processes make them by name
    real = Split(f"{SPLITS[split].settings} hardware=cpu", 2, SPLITS[split].replicas)
    assert_equal(real(by_twinclock, problem_of(*named)), by_pytorch(tagger(), padded(), LOSSES["several"]))


def test_a_plain_mean_over_samples_is_not_weighted():
    def sent(data):
        execution = SPLITS["all_reduce"](executed, problem_of(tagger(), data, tokens))[0]
        return sum(worker.sent_bytes for worker in execution.workers)

    terms = problem_of(tagger(), full := padded([TOKENS] * SAMPLES), tokens).loss_terms
    assert not (terms.is_weighted or terms.may_ignore or terms.counted)
    assert 0 < sent(padded()) - sent(full) <= 3 * 4 * 8  # three steps, in which a ring passes one float64 on four times


class Hidden(torch.utils.data.Dataset):
    """A dataset that does not list its targets."""

    def __init__(self, data):
        self.data, self.tensors = data, data.tensors

    def __len__(self):
        return len(self.data)

    def __getitem__(self, index):
        return self.data[index]


def test_an_ignored_label_that_was_not_inspected_stops_the_run_or_is_counted(monkeypatch):
    monkeypatch.setattr("harness.problems.data.INSPECTED_SAMPLES", 4)
    data = padded([TOKENS] * (SAMPLES - 1) + [2])
    with pytest.raises(AssertionError, match=r"set problem\.counting=always"):
        SPLITS["all_reduce"](by_twinclock, problem_of(tagger(), Hidden(data), tokens))
    trains_as_pytorch(SPLITS["all_reduce"], tagger(), Hidden(data), tokens, counting="always")
    trains_as_pytorch(SPLITS["all_reduce"], tagger(), data, tokens)


@dataclass(frozen=True)
class WithoutRows(Own):
    """A problem class that computes its loss from indices."""

    gather = Problem.gather

    def build_model(self, device, seed):
        return tagger().to(device)

    @property
    def num_samples(self):
        return SAMPLES

    def loss(self, model, samples):
        inputs, labels = (each[samples] for each in padded().tensors)
        return tokens(model(inputs), labels)


@dataclass(frozen=True)
class IgnoringRows(WithoutRows):
    def gather(self, samples):
        return tuple(each[samples] for each in padded().tensors)


@pytest.mark.parametrize("kind", [WithoutRows, IgnoringRows])
def test_a_problem_class_is_weighted_too(kind):
    found = SPLITS["ddp"](by_twinclock, problem_class(Architecture(), kind=kind))
    assert_equal(found, by_pytorch(tagger(), padded(), tokens))


def contrastive(queries, keys):
    return F.cross_entropy(queries @ keys.T, torch.arange(len(keys)))


@pytest.mark.parametrize("loss", [contrastive, lambda outputs, targets: F.mse_loss(outputs, targets).sqrt()])
def test_a_loss_that_cannot_be_split_gets_a_note(loss):
    torch.manual_seed(0)
    values = torch.randn(SAMPLES, 4) * torch.rand(SAMPLES, 1)
    problem = problem_of(
        nn.Sequential(nn.Linear(4, 4), nn.Dropout(), nn.Linear(4, 4)), TensorDataset(values, values), loss
    )
    assert any("averages 3 losses of 4 samples each" in note for note in SPLITS["all_reduce"](checked, problem)[1])
    assert not any("split" in note for note in checked(problem, "algorithm=local_sgd")[1])
    if loss is contrastive:
        with pytest.raises(UserError, match="would get them one by one"):
            SPLITS["pipeline"](checked, problem)


def test_noise_and_batch_norm_are_no_reason_for_a_note():
    class Noisy(nn.Module):
        def forward(self, inputs):
            return inputs + torch.randn_like(inputs) * (torch.rand(len(inputs), 1, 1) > 0.5)

    terms = problem_of(tagger(Noisy(), nn.BatchNorm1d(TOKENS), nn.Dropout()), padded(), tokens).loss_terms
    assert terms.is_weighted and not terms.difference


@pytest.mark.slow(except_for=["split1"])
@pytest.mark.parametrize("split", [SPLITS["pipeline"], Split("algorithm=pipedream", 2, 1), SPLITS["tensor_parallel"]])
def test_a_batch_without_labels_is_not_reported_as_divergence(split):
    problem = problem_of(tagger(), padded([0] * 12 + [2, 3] * 12), LOSSES["masked mean"])
    assert all(each.isfinite().all() for each in split(by_twinclock, problem).values())
