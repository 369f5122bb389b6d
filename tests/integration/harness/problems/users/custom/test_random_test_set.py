"""A random `collate_fn` does not reach the test set, and a random transform gets a caveat."""

from dataclasses import replace

import pytest
import torch
from own_losses import CLASSES, problem_of
from own_models import checked
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss, one_hot
from torch.utils.data import TensorDataset, default_collate

from harness.errors import UserError
from harness.problems.users.custom.random_test_set import find_test_randomness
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


def add_noise(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = default_collate(samples)
    return features + 3 * torch.randn_like(features), labels


def scale_too(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = add_noise(samples)
    return features / 255, labels


def shift_too(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = default_collate(samples)
    return features + 2 + 0.1 * torch.randn_like(features), labels


def crop(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = default_collate(samples)
    return features.roll(int(torch.randint(CLASSES, ())), 1)[:, 1:], labels


def reorder_too(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = default_collate(samples)
    return features.roll(1, 1) + 0.1 * torch.randn_like(features), labels


def relabel_too(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = add_noise(samples)
    return features, CLASSES - 1 - labels


def diffuse(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, _ = default_collate(samples)
    noise = torch.randn_like(features)
    return 0.8 * features + 0.6 * noise, noise


def mix_up(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, labels = default_collate(samples)
    targets = one_hot(labels, CLASSES).double() * 0.9 + 0.1 / CLASSES
    share = torch.rand(()).item()
    return features.lerp(features.roll(1, 0), share), targets.lerp(targets.roll(1, 0), share)


def mix_values(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    features, targets = default_collate(samples)
    share = torch.rand(()).item()
    return features.lerp(features.flip(0), share), targets.lerp(targets.flip(0), share)


@pytest.mark.parametrize(
    ("collate_fn", "targets", "stacks"),
    [("mix_values", FEATURES.flip(1), True), ("diffuse", FEATURES.flip(1), False), ("add_noise", FEATURES, False)],
)
def test_a_collate_fn_that_makes_the_task_is_not_replaced(collate_fn: str, targets: torch.Tensor, stacks: bool) -> None:
    model = nn.Linear(CLASSES, CLASSES).double()
    problem = problem_of(model, TensorDataset(FEATURES, targets), mse_loss, collate_fn=f"{__name__}.{collate_fn}")
    randomness = find_test_randomness(replace(problem, test_dataset=problem.dataset))
    assert randomness == (("", True) if stacks else ("collate_fn", False))


@pytest.mark.parametrize("collate_fn", ["scale_too", "shift_too", "crop", "reorder_too", "relabel_too"])
def test_a_random_collate_fn_that_also_prepares_the_samples_needs_one_for_the_test_set(collate_fn: str) -> None:
    model = nn.Linear(CLASSES - (collate_fn == "crop"), CLASSES).double()
    problem = problem_of(model, TensorDataset(FEATURES, LABELS), cross_entropy, collate_fn=f"{__name__}.{collate_fn}")
    problem = replace(problem, test_dataset=problem.dataset)
    with pytest.raises(UserError, match=r"problem.collate_fn is random.*problem.test_collate_fn"):
        checked(problem, "algorithm=all_reduce")
    checked(replace(problem, test_collate_fn=problem.collate_fn), "algorithm=all_reduce")


@pytest.mark.parametrize("collate_fn", ["mix_sometimes", "mix_up", "add_noise"])
def test_test_samples_are_stacked_in_place_of_a_random_collate_fn(collate_fn: str) -> None:
    model = nn.Linear(CLASSES, CLASSES).double()
    problem = problem_of(model, TensorDataset(FEATURES, LABELS), cross_entropy, collate_fn=f"{__name__}.{collate_fn}")
    problem = replace(problem, test_dataset=problem.dataset)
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


def pad_too(samples: list) -> tuple[torch.Tensor, torch.Tensor]:
    return add_noise([(nn.functional.pad(row, (0, CLASSES - len(row))), label) for row, label in samples])


def test_samples_are_not_stacked_if_a_few_of_them_need_padding() -> None:
    samples = list(zip(FEATURES, LABELS, strict=True))
    samples[5] = FEATURES[5, :-1], LABELS[5]
    problem = problem_of(nn.Linear(CLASSES, CLASSES).double(), samples, cross_entropy, collate_fn=f"{__name__}.pad_too")
    assert find_test_randomness(replace(problem, test_dataset=problem.dataset)) == ("collate_fn", False)
