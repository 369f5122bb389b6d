"""Augmentation that reaches the test set gets a caveat, and `test_collate_fn` keeps it away."""

from dataclasses import replace

import pytest
import torch
from own_losses import CLASSES, problem_of
from torch import nn
from torch.nn.functional import cross_entropy, one_hot
from torch.utils.data import TensorDataset, default_collate

from harness.runner.evaluation.code_caveats import list_code_caveats

FEATURES = torch.randn(48, CLASSES, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
LABELS = FEATURES.argmax(1)


def mix_sometimes(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = default_collate(samples)
    targets = one_hot(labels, CLASSES).double()
    share = 0.4 if torch.rand(()) < 0.2 else 0.0
    return features.lerp(features.flip(0), share), targets.lerp(targets.flip(0), share)


def shuffle(samples: list) -> list[torch.Tensor]:
    return default_collate([samples[index] for index in torch.randperm(len(samples))])


class Noisy(TensorDataset):
    def __getitem__(self, index: int) -> tuple[torch.Tensor, torch.Tensor]:
        return FEATURES[index] + torch.randn(CLASSES), LABELS[index]


def test_the_test_set_can_have_its_own_collate_fn() -> None:
    model = nn.Linear(CLASSES, CLASSES).double()
    problem = problem_of(model, TensorDataset(FEATURES, LABELS), cross_entropy, collate_fn=f"{__name__}.mix_sometimes")
    problem = replace(problem, test_dataset=problem.dataset)
    (caveat,) = list_code_caveats(problem)
    assert "problem.collate_fn is random" in caveat.sentence and "problem.test_collate_fn" in caveat.fix
    problem = replace(problem, test_collate_fn=caveat.fix.split()[-1])
    assert list_code_caveats(problem) == []
    metrics = problem.evaluate(model)
    assert metrics["eval/loss"] == pytest.approx(cross_entropy(model(FEATURES), LABELS).item())
    assert metrics["eval/accuracy"] == (model(FEATURES).argmax(1) == LABELS).double().mean()


def test_a_random_transform_is_not_blamed_on_the_collate_fn() -> None:
    shuffling = f"{__name__}.shuffle"
    problem = problem_of(nn.Linear(CLASSES, CLASSES), Noisy(FEATURES), cross_entropy, collate_fn=shuffling)
    assert list_code_caveats(problem) == []
    (caveat,) = list_code_caveats(replace(problem, test_dataset=problem.dataset))
    assert "problem.test_dataset is random" in caveat.sentence
