"""A problem that is only a YAML file computes what plain PyTorch computes."""

import pickle
import sys

import numpy as np
import pytest
import torch
from composed import node
from omegaconf import OmegaConf
from torch import nn
from torch.nn.functional import cross_entropy

from harness.errors import UserError
from harness.settings.build import build

CPU, META = torch.device("cpu"), torch.device("meta")
X, Y = np.random.default_rng(0).normal(size=(10, 3)), [0, 1] * 5
BATCH = torch.tensor([7, 2, 4], dtype=torch.int32)
FORMS = {
    "tensors": lambda x, y: (torch.tensor(x), torch.tensor(y)),
    "flipped arrays": lambda x, y: (x[::-1].copy()[::-1], np.int32(y)),
    "numbers": lambda x, y: [x.tolist(), y],
    "dict": lambda x, y: {"label": y, "file": "a.png", "image": x},
    "two inputs": lambda x, y: {"right": x[1:], "left": x[:1], "y": y},
    "odd keys": lambda x, y: {"id": 3, "kind": y, "pixels": x},
    "ragged": lambda x, y: (x[: 2 + y], y),
    "quantity": lambda x, y: (x, float(y)),
    "text label": lambda x, y: (x, "cat"),
    "augmented": lambda x, y: (x + np.random.rand(), y),
}

FAULTS = {
    "error": lambda usual: usual["missing"],
    "shape": lambda usual: usual | {"image": X[0, :2]},
    "none": lambda usual: usual | {"label": None},
    "key": lambda usual: {"image": usual["image"]},
}


class Samples:
    def __init__(self, form="tensors", length=10):
        self.form, self.length = FORMS[form], length  # a lambda cannot be pickled

    def __len__(self):
        return self.length

    def __getitem__(self, index):
        return self.form(X[index % 10], Y[index % 10])


class Spoilt(Samples):
    """Sample 4 is not like the others."""

    def __init__(self, fault):
        super().__init__("dict")
        self.fault = fault

    def __getitem__(self, index):
        usual = super().__getitem__(index)
        return FAULTS[self.fault](usual) if index == 4 else usual


class SpoiltAtOnce(Spoilt):
    def __getitems__(self, indices):
        return [self[index] for index in indices]


class TwoInputs(nn.Linear):
    def forward(self, left, right):
        return super().forward(torch.cat([left, right], 1))


def tied_and_needs_values():
    model = nn.Sequential(nn.Linear(3, 3), nn.Dropout(torch.rand(1).item()), nn.Linear(3, 3))
    model[2].weight = model[0].weight
    return model


def padded(samples, value):
    inputs, labels = zip(*samples, strict=True)
    return nn.utils.rnn.pad_sequence([*map(torch.tensor, inputs)], True, value), np.array(labels)


def smooth_loss(amount=0.1):
    return nn.CrossEntropyLoss(label_smoothing=amount)


@pytest.fixture(autouse=True)
def importable(monkeypatch):
    monkeypatch.setitem(sys.modules, "mine", sys.modules[__name__])


def call(target, *args, **kwargs):
    return {"_target_": target, "_args_": [*args], **kwargs}


def problem(form="tensors", **settings):
    usual = {"model": call("torch.nn.Linear", 3, 2), "dataset": call("mine.Samples", form), "dtype": "float64"}
    usual["loss"] = "torch.nn.CrossEntropyLoss"
    return build(OmegaConf.merge(OmegaConf.to_container(node("problem/custom")), usual | settings), "problem")


def plain(samples=BATCH):
    torch.manual_seed(5)
    return nn.Linear(3, 2).double()(torch.tensor(X)[samples]), torch.tensor(Y)[samples]


@pytest.mark.parametrize(
    ("form", "settings"),
    [
        *((form, {}) for form in ("tensors", "flipped arrays", "numbers", "dict")),
        ("two inputs", {"model": call("mine.TwoInputs", 3, 2)}),
        ("odd keys", {"inputs": ["pixels"], "target": "kind"}),
        ("tensors", {"model": call("torch.nn.Sequential", call("torch.nn.Flatten"), call("torch.nn.Linear", 3, 2))}),
    ],
)
def test_every_form_of_samples_gives_the_same_loss_in_another_process(form, settings):
    made = problem(form, **settings)
    assert made.num_samples == 10 and made.labels.tolist() == Y
    made = pickle.loads(pickle.dumps(made))
    assert made.loss(made.build_model(CPU, 5), BATCH).item() == pytest.approx(cross_entropy(*plain()).item(), rel=1e-12)


@pytest.mark.parametrize("name", ["torch.nn.CrossEntropyLoss", "torch.nn.functional.cross_entropy"])
def test_tensors_of_a_loss_follow_the_dtype_and_the_device(name):
    made = problem(loss=call(name, weight=call("torch.tensor", [1.0, 3.0])))
    assert made.objective(*plain()) == cross_entropy(*plain(), torch.tensor([1.0, 3.0]).double())
    assert made.to(META).objective(*(each.to(META) for each in plain())).is_meta


def test_a_loss_may_come_from_a_factory():
    assert problem(loss="mine.smooth_loss").objective(*plain()) == cross_entropy(*plain(), label_smoothing=0.1)


def test_evaluation_weights_a_short_last_batch_by_its_size():
    made, (outputs, labels) = problem(test_dataset=call("mine.Samples", length=7), minibatch_size=4), plain(slice(7))
    expected = {
        "train/loss": cross_entropy(*plain(slice(10))).item(),
        "eval/loss": cross_entropy(outputs, labels).item(),
        "eval/accuracy": (outputs.argmax(1) == labels).double().mean().item(),
    }
    assert made.evaluate(made.build_model(CPU, 5)) == pytest.approx(expected, rel=1e-12)


@pytest.mark.parametrize("name", ["torch.nn.CrossEntropyLoss", "torch.nn.functional.cross_entropy"])
def test_an_ensemble_of_classifiers_averages_probabilities(name):
    made = problem(loss=name)
    models = [made.build_model(CPU, seed) for seed in (0, 1)]
    mean = sum(model(torch.tensor(X)).softmax(1) for model in models) / 2
    assert made.evaluate_ensemble(models)["train/loss"] == pytest.approx(-mean[range(10), Y].log().mean().item())


def test_samples_are_read_when_needed():
    made = problem(dataset=call("mine.Samples", "augmented", 2 * 10**9), evaluated_samples=8)
    assert made.evaluate(made.build_model(CPU, 0))["train/loss"] > 0
    assert not torch.equal(made.gather(BATCH)[0], made.gather(BATCH)[0])


def test_collate_fn_pads_and_such_batches_have_no_layout():
    made = problem("ragged", collate_fn=call("mine.padded", value=9.0))
    assert made.gather(BATCH)[0][:, 2].tolist() == [X[7, 2], 9, 9]
    with pytest.raises(UserError, match="differ in shape"):
        made.layout(BATCH)


@pytest.mark.parametrize("model", ["mine.tied_and_needs_values", call("torch.nn.LazyLinear", 2)])
def test_a_meta_model_has_the_real_models_parameters_and_leaves_the_rng_state_alone(model):
    state = torch.get_rng_state()
    real, meta = ([*problem(model=model).build_model(device, 0).parameters()] for device in (CPU, META))
    assert [(each.shape, torch.float64, META) for each in real] == [(p.shape, p.dtype, p.device) for p in meta]
    assert torch.equal(state, torch.get_rng_state())


def test_meta_model_takes_no_memory():
    assert problem(model=call("torch.nn.Linear", 10**7, 10**7)).build_model(META, 0).weight.is_meta


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"model": None}, "problem.model must name a class"),
        ({"model": "torch.nn.Lineal"}, "problem.model._target_=torch.nn.Lineal cannot be imported"),
        ({"model": call("torch.nn.Linear", 3)}, "cannot be made .*out_features"),
        ({"model": call("torch.nn.Linear", 4, 2)}, r"problem.model fails on float64\[2, 3\]"),
        ({"dataset": call("mine.Samples", "none")}, r"KeyError in \S+test_custom.py line \d+"),
        ({"dataset": "torch.nn.ReLU"}, "must be a map-style dataset"),
        ({"form": "odd keys"}, r"problem.target .*\(id, kind, pixels\)"),
        ({"form": "ragged"}, "name a problem.collate_fn"),
        ({"form": "text label"}, r"problem.loss fails on .* targets 'cat'.*convert the targets"),
        ({"form": "quantity", "model": call("torch.nn.Linear", 3, 1), "loss": "torch.nn.MSELoss"}, "would broadcast"),
        ({"loss": call("torch.nn.CrossEntropyLoss", reduction="none")}, "must return the loss of a batch"),
        ({"loss": call("torch.nn.Bilinear", 2, 2, 1)}, "has the parameter weight.*problem.loss=model"),
        ({"inputs": "all"}, "problem.inputs must"),
        ({"tensor_plan": {"0": "rows"}}, "problem.tensor_plan.0 must be one of"),
    ],
)
def test_a_mistake_is_refused_in_one_sentence(settings, words):
    with pytest.raises(UserError, match=words) as error:
        assert problem(**settings).num_samples
    assert "\n" not in str(error.value)


@pytest.mark.parametrize(
    ("dataset", "fault", "collate_fn", "words"),
    [
        ("Spoilt", "error", None, r"sample 4 of problem.dataset cannot be read \(KeyError in \S+test_custom.py line"),
        ("SpoiltAtOnce", "error", None, "sample 4 of problem.dataset cannot be read"),
        ("Spoilt", "shape", None, r"in samples 7 and 4 of problem.dataset, .*\[3\] at entry 0 and \[2\] at entry 1"),
        ("Spoilt", "shape", "torch.utils.data.default_collate", "in samples 7 and 4 of problem.dataset"),
        ("Spoilt", "none", None, "in sample 4 of problem.dataset, .*NoneType"),
        ("Spoilt", "key", None, "in sample 4 of problem.dataset, problem.target must name a part"),
    ],
)
def test_an_error_names_the_sample(dataset, fault, collate_fn, words):
    with pytest.raises(UserError, match=words):
        problem(dataset=call(f"mine.{dataset}", fault), collate_fn=collate_fn).gather(BATCH)
