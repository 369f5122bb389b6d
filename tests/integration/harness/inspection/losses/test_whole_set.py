"""Losses, accuracies and a user's metrics are those of the whole set, whatever the size of its batches."""

from dataclasses import replace

import pytest
import torch
from extras import needs
from own_losses import _GIVEN, CLASSES, LOSSES, SAMPLES, OwnLoss, padded, problem_of, tagger, tokens
from sklearn import metrics as sklearn
from torch import nn
from torch.utils.data import TensorDataset

import twinclock
from harness.errors import UserError

pytestmark = pytest.mark.usefixtures("without_autograd")


@pytest.fixture
def without_autograd():
    with torch.no_grad():
        yield


def evaluated(model, data, loss, batch_size=7, **settings):
    problem = problem_of(model, data, loss, minibatch_size=batch_size, **settings)
    return replace(problem, test_dataset=problem.dataset).evaluate(model)


def named(**metrics):
    _GIVEN.append(metrics)
    return {"_target_": "own_losses.given", "number": len(_GIVEN) - 1}


@pytest.mark.parametrize("name", [*LOSSES, "root"])
def test_the_evaluated_loss_equals_the_loss_of_one_whole_batch(name):
    loss = LOSSES.get(name, lambda scores, labels: tokens(scores, labels).sqrt())
    model, data = tagger(), padded([0] * 7 + [1, 5, 3, 2] * 7 + [0])
    problem, expected = problem_of(model, data, loss, minibatch_size=7), loss(model(data.tensors[0]), data.tensors[1])
    assert problem.evaluate(model) == {"train/loss": pytest.approx(float(expected), abs=1e-12)}


def test_a_models_own_evaluated_loss_equals_its_loss_on_one_whole_batch():
    model, data = OwnLoss("sum"), padded()
    assert evaluated(model, data, "model")["eval/loss"] == pytest.approx(float(model(*data.tensors)[0]), abs=1e-12)


@pytest.mark.parametrize("pad", [-100, 0])
def test_accuracy_and_metrics_leave_out_ignored_labels(pad):
    model, data = tagger(), padded(pad=pad)
    counted = data.tensors[1] != pad
    predicted, labels = model(data.tensors[0]).argmax(2)[counted], data.tensors[1][counted]
    metrics = {"f1": {"_target_": "sklearn.metrics.f1_score", "average": "macro"}}
    found = evaluated(model, data, lambda *both: tokens(*both, ignore_index=pad), metrics=metrics)
    assert found["eval/accuracy"] == float((predicted == labels).double().mean())
    assert found["eval/f1"] == sklearn.f1_score(labels, predicted, average="macro")


def test_a_metric_function_may_return_several_numbers_or_nan():
    metrics = named(seen=lambda scores, labels: {"labels": len(labels), "shape": scores.shape, "none": float("nan")})
    found = problem_of(tagger(), data := padded(), tokens, metrics=metrics).evaluate(tagger())
    count = int((data.tensors[1] >= 0).sum())
    assert found.keys() == {"train/loss", "train/seen_labels", "train/seen_shape_0", "train/seen_shape_1"}
    assert (found["train/seen_labels"], found["train/seen_shape_1"]) == (count, CLASSES)


@needs("torchmetrics")
def test_metrics_of_torchmetrics_equal_those_of_sklearn():
    torch.manual_seed(0)
    model, features, labels = nn.Linear(3, 2).double(), torch.randn(SAMPLES, 3).double(), torch.randint(2, (SAMPLES,))
    metrics = {name: {"_target_": f"torchmetrics.{name}", "task": "binary"} for name in ("F1Score", "AUROC")}
    found = evaluated(model, TensorDataset(features, labels), "torch.nn.CrossEntropyLoss", metrics=metrics)
    assert found["eval/F1Score"] == pytest.approx(sklearn.f1_score(labels, model(features).argmax(1)))
    assert found["eval/AUROC"] == pytest.approx(sklearn.roc_auc_score(labels, model(features).softmax(1)[:, 1]))


@pytest.mark.slow
@needs("torchmetrics")
def test_a_run_from_python_reaches_a_target_of_torchmetrics():
    import torchmetrics

    features = torch.randn(64, 2, generator=torch.Generator().manual_seed(0))
    data, metrics = TensorDataset(features, (features[:, 0] > 0).long()), {"f1": torchmetrics.F1Score("binary")}
    settings = "algorithm=all_reduce hardware=sim_ethernet hardware.num_workers=2 baseline=none tracking=none"
    settings += " budget.epochs=40 budget.observations=2 target.metric=eval/f1 target.value=0.9"
    nn.init.zeros_((model := nn.Linear(2, 2, bias=False)).weight)
    result = twinclock.run(*settings.split(), model=model, dataset=data, test_dataset=data, metrics=metrics, quiet=True)
    expected = sklearn.f1_score(data.tensors[1], result.model(features).argmax(1))
    assert result.summary["target/reached"] and result.summary["eval/f1"] == pytest.approx(expected)


@pytest.mark.parametrize(
    ("data", "settings", "message"),
    [
        (padded([0] * SAMPLES), {}, "no sample of problem.dataset .*label"),
        (padded(), {"metrics": {"f1": "sklearn.metrics.f1_score"}}, "problem.metrics.f1 fails .*multiclass"),
        (padded(), {"metrics": {"loss": "sklearn.metrics.f1_score"}}, "must not replace the loss"),
    ],
)
def test_mistakes_are_named(data, settings, message):
    with pytest.raises(UserError, match=message):
        evaluated(tagger(), data, tokens, **settings)
