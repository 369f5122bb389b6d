"""A random `collate_fn` needs a `test_collate_fn`, and a random transform gets a caveat."""

from dataclasses import replace

import pytest
import torch
from own_losses import CLASSES, problem_of
from own_models import checked
from torch import nn
from torch.nn.functional import cross_entropy, one_hot
from torch.utils.data import TensorDataset, default_collate

from harness.errors import UserError
from harness.problems.old_ways import OldWays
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


def centre(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = default_collate(samples)
    return features - 0.25, labels


def centre_under_noise(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = centre(samples)
    return features + 0.4 * torch.randn_like(features), labels


@pytest.mark.parametrize("collate_fn", ["mix_sometimes", "centre_under_noise"])
def test_a_random_collate_fn_needs_one_for_the_test_set(collate_fn: str) -> None:
    model = nn.Linear(CLASSES, CLASSES).double()
    problem = problem_of(model, TensorDataset(FEATURES, LABELS), cross_entropy, collate_fn=f"{__name__}.{collate_fn}")
    checked(problem, "algorithm=all_reduce")
    problem = replace(problem, test_dataset=problem.dataset)
    with pytest.raises(UserError, match=r"problem.collate_fn is random.*problem.test_collate_fn"):
        checked(problem, "algorithm=all_reduce")
    checked(replace(problem, test_collate_fn=problem.collate_fn), "algorithm=all_reduce")
    checked(problem._copy_with_old_ways(OldWays(has_old_test_samples=True)), "algorithm=all_reduce")

    problem = replace(problem, test_collate_fn=f"{__name__}.centre")
    assert list_code_caveats(problem) == []
    assert problem.evaluate(model)["eval/loss"] == pytest.approx(cross_entropy(model(FEATURES - 0.25), LABELS).item())


def test_a_random_transform_is_not_blamed_on_the_collate_fn() -> None:
    shuffling = f"{__name__}.shuffle"
    problem = problem_of(nn.Linear(CLASSES, CLASSES), Noisy(FEATURES), cross_entropy, collate_fn=shuffling)
    assert list_code_caveats(problem) == []
    (caveat,) = list_code_caveats(replace(problem, test_dataset=problem.dataset))
    assert "problem.test_dataset is random" in caveat.sentence
