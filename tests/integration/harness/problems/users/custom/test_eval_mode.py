"""Code that has only been tried in train mode is evaluated rightly, or refused before it trains."""

from collections.abc import Callable
from typing import Any

import pytest
import torch
from own_losses import CLASSES, SAMPLES, by_pytorch, problem_of
from own_models import by_twinclock, checked
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss
from torch.utils.data import TensorDataset

from harness.errors import UserError

FEATURES = torch.randn(SAMPLES, CLASSES, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
DATA = TensorDataset(FEATURES, FEATURES.flip(1))


class TwoHeads(nn.Linear):
    def forward(self, inputs: torch.Tensor) -> Any:
        outputs = super().forward(inputs)
        return (outputs, 2 * outputs) if self.training else outputs


@pytest.mark.parametrize(
    "loss",
    [
        lambda outputs, targets: mse_loss(torch.stack(outputs).mean(0), targets),
        lambda outputs, targets: sum((head - targets).square().mean() for head in outputs),
        lambda outputs, targets: (outputs[0] - targets).square().mean(),
    ],
)
def test_a_loss_that_needs_both_heads_is_refused(loss: Callable) -> None:
    with pytest.raises(UserError, match=r"in train mode and float64\[2, 4\] in eval mode"):
        checked(problem_of(TwoHeads(CLASSES, CLASSES), DATA, loss), "algorithm=all_reduce")


class StackedHeads(TwoHeads):
    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        return torch.stack(super().forward(inputs)) if self.training else super().forward(inputs)


def test_so_is_a_loop_over_heads_that_are_stacked_in_one_tensor() -> None:
    def loss(outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return sum((head - targets).square().mean() for head in outputs)

    with pytest.raises(UserError, match=r"float64\[2, 2, 4\] in train mode"):
        checked(problem_of(StackedHeads(CLASSES, CLASSES), DATA, loss), "algorithm=all_reduce")


def test_a_loss_that_takes_both_forms_is_evaluated() -> None:
    model = TwoHeads(CLASSES, CLASSES).double().eval()
    problem = problem_of(model, DATA, lambda heads, y: mse_loss(heads[1] if isinstance(heads, tuple) else heads, y))
    assert checked(problem, "algorithm=all_reduce")[1] == []
    assert problem.evaluate(model)["train/loss"] == pytest.approx(mse_loss(model(FEATURES), FEATURES.flip(1)).item())


class Balanced(nn.Module):
    """Counts the classes in train mode. Before that, its counts give nan, or an error if they are None."""

    def __init__(self, counts: torch.Tensor | None) -> None:
        super().__init__()
        self.counts = counts

    def forward(self, scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        if self.training:
            self.counts = labels.bincount(minlength=CLASSES) + (0 if self.counts is None else self.counts)
        return cross_entropy(scores + self.counts / self.counts.sum(), labels)


@pytest.mark.parametrize("counts", [None, torch.zeros(CLASSES)])
def test_a_loss_without_a_value_in_eval_mode_is_evaluated_in_train_mode(counts: torch.Tensor | None) -> None:
    model = nn.Linear(CLASSES, CLASSES).double()
    labels = FEATURES.argmax(1)
    problem = problem_of(model, TensorDataset(FEATURES, labels), Balanced(counts), minibatch_size=SAMPLES)
    for _ in range(2):
        assert problem.evaluate(model)["train/loss"] == pytest.approx(Balanced(counts)(model(FEATURES), labels).item())


class FrozenNorm(nn.Sequential):
    def train(self, mode: bool = True) -> None:
        super().train(mode)
        self[1].eval()


def test_train_may_return_nothing() -> None:
    model = FrozenNorm(nn.Linear(CLASSES, CLASSES), nn.BatchNorm1d(CLASSES)).double()
    model.train()
    trained = by_twinclock(problem_of(model, DATA, mse_loss), "algorithm=all_reduce")
    torch.testing.assert_close(trained, by_pytorch(model, DATA, mse_loss))


class Detector(nn.Linear):
    def forward(self, inputs: torch.Tensor, targets: torch.Tensor) -> Any:
        outputs = super().forward(inputs)
        return {"boxes": mse_loss(outputs, targets), "size": outputs.square().mean()} if self.training else [outputs]


class Summed(nn.Module):
    def __init__(self, is_fixed: bool) -> None:
        super().__init__()
        self.detector = Detector(CLASSES, CLASSES).double()
        self.is_fixed = is_fixed

    def forward(self, inputs: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor]:
        return (sum((self.detector.train() if self.is_fixed else self.detector)(inputs, targets).values()),)


def test_the_fix_for_a_module_with_losses_only_in_train_mode_works() -> None:
    with pytest.raises(UserError, match=r"self\.detector\.train\(\)"):
        checked(problem_of(Summed(is_fixed=False), DATA, "model"), "algorithm=all_reduce")
    model = Summed(is_fixed=True)
    trained = by_twinclock(problem_of(model, DATA, "model"), "algorithm=all_reduce")
    torch.testing.assert_close(trained, by_pytorch(model, DATA, "model"))
