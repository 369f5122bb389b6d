"""The model gets the texts of a batch that its `forward` names, and no others."""

from typing import NamedTuple

import pytest
import torch
from own_losses import SAMPLES, SPLITS, by_pytorch, problem_of
from own_models import assert_equal, by_twinclock
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import TensorDataset

from harness.errors import UserError

FEATURES = torch.randn(SAMPLES, 4, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
LABELS = FEATURES.argmax(1)
TASKS = ["negated" if row[0] > 0 else "plain" for row in FEATURES]
TUPLES = list(zip(FEATURES, TASKS, LABELS, strict=True))


class Plain(nn.Linear):
    def __init__(self):
        torch.manual_seed(0)
        super().__init__(4, 4, dtype=torch.float64)


class Optional(Plain):
    def forward(self, x, task=None, **others):
        assert not others
        signs = torch.tensor([-1 if name == "negated" else 1 for name in task or ["plain"] * len(x)])
        return super().forward(x) * signs[:, None]


class Required(Optional):
    def forward(self, x, task):
        return super().forward(x, task)


class WithOwnLoss(Optional):
    def forward(self, x, task, labels):
        return cross_entropy(super().forward(x, task), labels)


class Judge(Plain):
    """Finds each sample's task in its features."""

    def forward(self, x):
        return super().forward(x) * torch.where(x[:, :1] > 0, -1, 1)


def name_parts(key):
    return [{key: row, "task": task, "path": "a.png", "labels": label} for row, task, label in TUPLES]


def collate(samples):
    rows, tasks, labels = zip(*samples, strict=True)
    return {"x": torch.stack(rows), "task": list(tasks), "labels": torch.stack(labels)}


CASES = {
    "mapping": (Optional, name_parts("x"), cross_entropy, {}),
    "other name": (Optional, name_parts("image"), cross_entropy, {}),
    "collate_fn": (Optional, TUPLES, cross_entropy, {"collate_fn": f"{__name__}.collate"}),
    "tuple": (Required, TUPLES, cross_entropy, {}),
    "inputs": (Optional, TUPLES, cross_entropy, {"inputs": [0, 1]}),
    "own loss": (WithOwnLoss, TUPLES, "model", {}),
}


@pytest.mark.parametrize("case", CASES)
def test_evaluation_passes_the_texts_that_forward_names(case):
    kind, samples, loss, settings = CASES[case]
    evaluated = problem_of(kind(), samples, loss, **settings).evaluate(kind())
    assert evaluated["train/loss"] == pytest.approx(cross_entropy(Judge()(FEATURES), LABELS).item())


def test_workers_and_micro_batches_get_the_texts_of_their_samples():
    trained = SPLITS["ddp"](by_twinclock, problem_of(Optional(), name_parts("x"), cross_entropy))
    assert_equal(trained, by_pytorch(Judge(), TensorDataset(FEATURES, LABELS), cross_entropy))


@pytest.mark.parametrize("samples", [TUPLES, name_parts("x")], ids=["tuple", "mapping"])
def test_a_text_that_forward_does_not_name_is_left_out(samples):
    evaluated = problem_of(Plain(), samples, cross_entropy).evaluate(Plain())
    assert evaluated["train/loss"] == pytest.approx(cross_entropy(Plain()(FEATURES), LABELS).item())


def test_the_text_of_a_tuple_is_not_guessed_to_be_an_optional_argument():
    with pytest.raises(UserError, match=r"part 1 is a text.*set problem\.inputs .*\[0\] or \[0, 1\]"):
        problem_of(Optional(), TUPLES, cross_entropy).evaluate(Optional())


class WholeMapping(Optional):
    def forward(self, batch):
        return super().forward(batch["x"], batch["task"])


class WholeTuple(Optional):
    def forward(self, batch):
        x, task, labels = batch
        return cross_entropy(super().forward(x, task), labels)


@pytest.mark.parametrize(
    ("kind", "samples", "loss"), [(WholeMapping, name_parts("x"), cross_entropy), (WholeTuple, TUPLES, "model")]
)
def test_a_model_may_take_the_whole_batch(kind, samples, loss):
    trained = SPLITS["ddp"](by_twinclock, problem_of(kind(), samples, loss, inputs="whole"))
    assert_equal(trained, by_pytorch(Judge(), TensorDataset(FEATURES, LABELS), cross_entropy))


def test_a_model_that_needs_the_whole_batch_is_told_the_setting():
    with pytest.raises(UserError, match=r"problem\.inputs.*`whole`"):
        assert problem_of(WholeMapping(), name_parts("x"), cross_entropy).num_samples


def compare_with_letters(scores, letters):
    return cross_entropy(scores, torch.tensor(list(map("abcd".index, letters))))


def test_the_loss_gets_targets_that_are_texts():
    samples = [(row, "abcd"[label]) for row, label in zip(FEATURES, LABELS, strict=True)]
    trained = SPLITS["ddp"](by_twinclock, problem_of(Plain(), samples, compare_with_letters))
    assert_equal(trained, by_pytorch(Plain(), TensorDataset(FEATURES, LABELS), cross_entropy))


def count_right_letters(scores, letters):
    return sum("abcd"[label] == letter for label, letter in zip(scores.argmax(1), letters, strict=True))


def test_a_metric_gets_the_texts_of_all_batches():
    samples = [(row, "abcd"[label]) for row, label in zip(FEATURES, LABELS, strict=True)]
    metrics = {"right": f"{__name__}.count_right_letters"}
    settings = {"metrics": metrics, "collate_fn": "torch.utils.data.default_collate", "minibatch_size": 5}
    evaluated = problem_of(Plain(), samples, compare_with_letters, **settings).evaluate(Plain())
    assert evaluated["train/right"] == (Plain()(FEATURES).argmax(1) == LABELS).sum()


class Sample(NamedTuple):
    x: torch.Tensor
    label: torch.Tensor


class ShiftsInPlace(Plain):
    def forward(self, batch):
        batch.label.sub_(1)
        return super().forward(batch.x)


class ShiftsByAssignment(Plain):
    def forward(self, batch):
        batch["label"] = batch["label"] - 1
        return super().forward(batch["x"])


@pytest.mark.parametrize(("kind", "make_sample"), [(ShiftsInPlace, Sample), (ShiftsByAssignment, dict)])
def test_the_loss_gets_the_target_as_forward_has_left_it_in_a_whole_batch(kind, make_sample):
    samples = [make_sample(x=row, label=label + 1) for row, label in zip(FEATURES, LABELS, strict=True)]
    trained = SPLITS["ddp"](by_twinclock, problem_of(kind(), samples, cross_entropy, inputs="whole"))
    assert_equal(trained, by_pytorch(Plain(), TensorDataset(FEATURES, LABELS), cross_entropy))
