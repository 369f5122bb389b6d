"""Only a rank's own training advances the state of its loss, and checkpoints hold that state."""

from pathlib import Path

import pytest
import torch
from own_losses import SPLITS, by_pytorch, padded, problem_of, tagger, tokens
from own_models import by_twinclock, checked
from torch import nn

from tests.integration.algorithms.test_algorithms_resume import assert_same, saved_and_resumed


class Annealed(nn.Module):
    """Counts its calls in a number, a buffer and a list, and raises the weight of a sum with them."""

    def __init__(self) -> None:
        super().__init__()
        self.calls = 0
        self.history = []
        self.register_buffer("level", torch.zeros(()))

    def forward(self, scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        weight = 0.001 * (self.calls + len(self.history) + self.level)
        self.calls += 1
        self.history.append(self.calls)
        self.level += 1
        return tokens(scores, labels) + weight * scores.square().sum() + self.training


@pytest.mark.parametrize("split", ["all_reduce", pytest.param("servers", marks=pytest.mark.slow)])
def test_every_run_trains_as_a_plain_loop_with_a_new_loss(split: str) -> None:
    problem = problem_of(tagger(), padded(), Annealed())
    expected = by_pytorch(tagger(), padded(), Annealed().double())
    for _ in range(2):
        torch.testing.assert_close(SPLITS[split](by_twinclock, problem), expected)


def test_evaluation_is_in_eval_mode_and_changes_nothing() -> None:
    inputs, labels = padded().tensors
    problem = problem_of(tagger(), padded(), Annealed(), minibatch_size=len(inputs))
    for _ in range(2):
        assert problem.evaluate(tagger())["train/loss"] == pytest.approx(tokens(tagger()(inputs), labels).item())


def test_a_resumed_run_goes_on_with_the_state_of_its_loss(tmp_path: Path) -> None:
    settings = "algorithm=all_reduce budget.epochs=2 checkpoint.every_epochs=1 tracking=files target.loss=null"
    setup, _ = checked(problem_of(tagger(), padded(), Annealed()), *settings.split())
    assert_same(*saved_and_resumed(setup, tmp_path))


class Summing(nn.Sequential):
    def forward(self, inputs: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        scores = super().forward(inputs)
        return scores, scores.square().sum()


class FromZero(nn.Module):
    calls = -1

    def __init__(self, is_mean: bool) -> None:
        super().__init__()
        self.is_mean = is_mean

    def forward(self, outputs: tuple[torch.Tensor, torch.Tensor], labels: torch.Tensor) -> torch.Tensor:
        self.calls += 1
        penalty = outputs[1] * (1 / len(labels)) if self.is_mean else outputs[1]
        return tokens(outputs[0], labels) + 0.01 * self.calls * penalty


@pytest.mark.parametrize("is_mean", [False, True])
def test_a_sum_in_the_model_gets_its_weight_although_it_is_annealed_from_zero(is_mean: bool) -> None:
    parts = Summing(*tagger()), padded()
    trained = by_twinclock(problem_of(*parts, FromZero(is_mean)), "algorithm=all_reduce")
    torch.testing.assert_close(trained, by_pytorch(*parts, FromZero(is_mean)))
