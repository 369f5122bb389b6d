"""Only a rank's own training advances the state of its loss, and evaluations and checkpoints get it."""

from collections import deque
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from lasting import outcome_of
from own_losses import CLASSES, SPLITS, Split, by_pytorch, padded, problem_of, tagger, tokens
from own_models import by_twinclock, checked
from torch import nn

from harness.errors import UserError
from harness.state.kept_attributes import list_owners
from harness.state.loss_state import LOSS_PATH
from harness.state.part_states import PartStates, convert_loss_state
from harness.state.stateful import Stateful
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


class Centred(nn.Module):
    """Pulls the scores towards a centre. A step moves that centre in a buffer, a frozen parameter and a helper."""

    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("centre", torch.zeros(CLASSES))
        self.offset = nn.Parameter(torch.zeros(()), requires_grad=False)
        self.ramp = Ramp()

    def forward(self, scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        loss = (scores - self.centre - self.offset - 0.1 * self.ramp.calls).square().mean()
        if self.training:
            self.centre += 0.2
            self.offset += 0.3
            self.ramp.calls += 1
        return loss


@pytest.mark.slow(except_for=["simulated", "last stage"], all_cases=True)
@pytest.mark.parametrize(
    "split",
    [
        pytest.param(SPLITS["all_reduce"], id="simulated"),
        pytest.param(Split("algorithm=pipeline algorithm.micro_batches=1", 2, 1), id="last stage"),
        pytest.param(Split("algorithm=ddp hardware=cpu", 2, 2), id="real"),
        pytest.param(Split("algorithm=fsdp hardware=cpu evaluate_on=workers", 2, 2), id="on workers"),
    ],
)
def test_a_run_evaluates_its_loss_with_the_trained_state(split: Split, tmp_path: Path) -> None:
    inputs, labels = padded().tensors
    model = tagger()
    loss = Centred().double()
    model.load_state_dict(by_pytorch(model, padded(), loss))
    problem = problem_of("own_losses.tagger", "own_losses.padded", f"{__name__}.Centred")
    outcome = outcome_of(split(checked, problem)[0], tmp_path)
    assert outcome.rows[0]["train/loss"] == pytest.approx(Centred().eval()(tagger()(inputs), labels).item())
    assert outcome.summary["train/loss"] == pytest.approx(loss.eval()(model(inputs), labels).item())
    assert [file.name for file in tmp_path.glob("*.safetensors")] == ["model.safetensors"]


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


class Ramp:
    calls = 0


class SavingRamp(Ramp, Stateful):
    stateful = ("calls",)


class Nested(nn.Module):
    """Counts its calls in objects of many kinds. The last three cannot be saved."""

    def __init__(self) -> None:
        super().__init__()
        self.inner = Annealed()
        self.saving = SavingRamp()
        self.frozen = nn.Parameter(torch.zeros(1024), requires_grad=False)
        self.constants = [np.ones(2), self.inner, self.forward]
        self.ramp = Ramp()
        self.recent = deque()
        self.array = np.zeros(1)

    def list_counts(self) -> list[float]:
        saved = [self.inner.calls, len(self.inner.history), self.inner.level, self.saving.calls, self.frozen[0]]
        return [*map(float, [*saved, self.ramp.calls, len(self.recent), self.array[0]])]

    def forward(self, scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        self.saving.calls += 1
        self.frozen.data.add_(1)
        self.ramp.calls += 1
        self.recent.append(1)
        self.array += 1
        return self.inner(scores, labels) * sum(self.list_counts())


def call_loss(loss: nn.Module) -> None:
    loss(torch.zeros(1, 1, 2), torch.zeros(1, 1, dtype=torch.int64))


def test_no_dry_run_or_evaluation_advances_nested_state() -> None:
    inputs, labels = padded().tensors
    problem = problem_of(tagger(), padded(), Nested(), minibatch_size=len(inputs))
    expected = Nested().eval()(tagger()(inputs), labels).item()
    for _ in range(2):
        assert problem.evaluate(tagger())["train/loss"] == pytest.approx(expected)


def test_each_attribute_is_saved_or_named_as_lost() -> None:
    trained = Nested()
    states = PartStates(list_owners(trained, LOSS_PATH))
    call_loss(trained)
    trained.steps = iter(range(3))
    resumed = Nested()
    PartStates(list_owners(resumed, LOSS_PATH)).load_state_dict(states.state_dict())
    assert resumed.list_counts() == [1] * 8
    warning = states.explain_loss(states.state_dict(), states.list_changed(), is_moved=False)
    assert "could not hold problem.loss.steps, so" in warning


def test_the_state_that_release_0_13_has_saved_is_restored() -> None:
    saved = {"": {"new": 3}, "inner": {"calls": 2, "history": [1, 2]}, "inner._buffers": {"level": torch.tensor(2.0)}}
    resumed = Nested()
    history = resumed.inner.history
    PartStates(list_owners(resumed, LOSS_PATH)).load_state_dict(convert_loss_state(saved))
    assert (resumed.new, resumed.list_counts()[:3], history) == (3, [2, 2, 2], [1, 2])


def test_ranks_share_frozen_parameters_until_one_writes_to_them() -> None:
    problem = problem_of(tagger(), padded(), Nested())
    first, second, third = (problem._build_rank_loss(torch.device("cpu")).function for _ in range(3))
    PartStates(list_owners(second, LOSS_PATH)).state_dict()
    call_loss(first)
    assert (first.frozen[0], second.frozen[0]) == (1, 0)
    assert second.frozen.const_data_ptr() == third.frozen.const_data_ptr()


class Viewed(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.source = np.zeros(1024)
        values = [torch.zeros(1024).double(), torch.zeros(1024).double(), torch.from_numpy(self.source)]
        self.frozen = nn.ParameterList(values).requires_grad_(False)
        self.views = [self.frozen[0].data[:2], self.frozen[1].numpy(), self.source]


def test_a_parameter_keeps_its_views() -> None:
    loss = problem_of(tagger(), padded(), f"{__name__}.Viewed")._build_rank_loss(torch.device("cpu")).function
    for view in loss.views:
        view[0] = 1
    assert [parameter[0] for parameter in loss.frozen] == [1, 1, 1]


def test_a_python_generator_is_named_as_lost() -> None:
    loss = Annealed()
    loss.weights = (0.9**step for step in range(9))
    states = PartStates(list_owners(loss, LOSS_PATH))
    next(loss.weights)
    assert states.list_changed() == {"problem.loss.weights": False}


MADE_AT_IMPORT = Annealed()


def get_shared_loss() -> Annealed:
    return MADE_AT_IMPORT


def test_a_simulation_refuses_a_loss_with_state_that_all_ranks_would_share() -> None:
    problem = replace(problem_of(tagger(), padded(), tokens), loss_={"_target_": f"{__name__}.get_shared_loss"})
    with pytest.raises(UserError, match=r"training changes problem\.loss\.calls, .* all ranks would share"):
        checked(problem, "algorithm=all_reduce")
