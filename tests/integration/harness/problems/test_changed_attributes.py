"""Dry runs find the attributes that training changes, and runs that would lose one are refused."""

import itertools
from collections import deque
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from own_losses import padded, problem_of, tagger, tokens
from own_models import checked
from torch import nn

from harness.errors import UserError
from harness.problems.changed_attributes import find_changed_attributes
from harness.runner.evaluation.code_caveats import list_code_caveats
from harness.settings.invocation import Invocation
from harness.state.attributes import ModuleAttributes


class Stateful(nn.Module):
    """Changes all of its state in train mode. `used` says which part its outputs depend on."""

    def __init__(self, used: str) -> None:
        super().__init__()
        self.used = used
        self.temperature = 8.0
        self.mean = torch.zeros(())
        self.ramp = SimpleNamespace(level=0)
        self.is_cached = False
        self.teacher = nn.Dropout()
        self.register_buffer("buffer", torch.zeros(()))

    def forward(self, scores: torch.Tensor) -> torch.Tensor:
        if self.training:
            self.temperature *= 0.9
            self.mean += 1
            self.ramp.level += 1
            self.buffer += 1
        if not self.is_cached:
            self.cache = torch.ones(())
            self.is_cached = True
        scores = self.teacher.eval()(scores)
        self.last = len(scores)
        factors = {"ramp": self.ramp.level}
        return scores * (1 + factors.get(self.used, getattr(self, self.used)))


class StatefulLoss(Stateful):
    def forward(self, scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return tokens(super().forward(scores), labels)


CRITERION = StatefulLoss("last")


@pytest.mark.parametrize("used", ["temperature", "mean", "ramp"])
def test_an_attribute_that_evaluation_needs_is_found(used: str) -> None:
    attributes = find_changed_attributes(problem_of(tagger(Stateful(used)), padded(), tokens))
    assert attributes.evaluated == (f"model.4.{used}",) and not attributes.missed


@pytest.mark.parametrize("used", ["cache", "last", "buffer"])
def test_caches_overwritten_values_and_buffers_give_no_caveat(used: str) -> None:
    problem = problem_of(tagger(Stateful(used), nn.Dropout()), padded(), tokens)
    assert list_code_caveats(problem) == []


SAVING = "algorithm=all_reduce", "checkpoint.every_epochs=1", "tracking=files"


class Counting(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.steps = iter(range(1000))

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        return hidden * (1 + next(self.steps)) if self.training else hidden


class SavesItsCount(Counting):
    def get_extra_state(self) -> int:
        return 1000 - self.steps.__length_hint__()

    def set_extra_state(self, state: int) -> None:
        self.steps = iter(range(state, 1000))


class Printing(Counting):
    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        if next(self.steps) == 999:
            print(hidden.mean())
        return hidden


class Variational(nn.Module):
    """Stores objects that no checkpoint can hold, and that no later pass needs."""

    has_prior = False

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        if not self.has_prior:
            self.prior = torch.distributions.Normal(0.0, 1.0)
            self.has_prior = True
        self.posterior = torch.distributions.Normal(hidden + torch.rand(()), self.prior.scale)
        self.activations = [hidden]
        return self.posterior.mean


class LateHelper(nn.Module):
    ramp = None

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        self.ramp = self.ramp or SimpleNamespace(level=1)
        self.ramp.level += self.training
        return hidden * self.ramp.level


def test_checkpoints_are_refused_only_for_state_that_they_would_lose() -> None:
    with pytest.raises(UserError, match=r"checkpoint.every_epochs .* model.4.steps.*get_extra_state"):
        checked(problem_of(tagger(Counting()), padded(), tokens), *SAVING)
    checked(problem_of(tagger(Counting()), padded(), tokens), "algorithm=all_reduce")
    for layer in (SavesItsCount(), Printing(), Variational()):
        checked(problem_of(tagger(layer), padded(), tokens), *SAVING)


def test_a_flag_is_not_saved_without_its_cache() -> None:
    roles = find_changed_attributes(problem_of(tagger(Variational()), padded(), tokens)).roles
    assert {("4", "has_prior"), ("4", "prior")} <= set(roles.rebuilt)


def test_a_run_whose_evaluated_model_would_lack_an_attribute_is_refused() -> None:
    with pytest.raises(UserError, match=r"model.4.ramp.*get_extra_state"):
        checked(problem_of(tagger(LateHelper()), padded(), tokens), "algorithm=all_reduce")
    with pytest.raises(UserError, match=r"model.4.temperature.*algorithm=elastic_averaging.*register_buffer"):
        checked(problem_of(tagger(Stateful("temperature")), padded(), tokens), "algorithm=elastic_averaging")


def test_a_run_that_has_begun_gets_notes_in_place_of_refusals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Invocation, "has_directory", True)
    monkeypatch.setattr(Invocation, "directory", Path("begun"))
    monkeypatch.setattr("harness.runner.checks.has_run", lambda directory: True)
    for layer, loss, overrides, words in [
        (Counting(), tokens, SAVING, "cannot save model.4.steps"),
        (LateHelper(), tokens, SAVING[:1], "cannot be copied to the evaluated model"),
        (Stateful("temperature"), tokens, ["algorithm=elastic_averaging"], "register_buffer"),
        (nn.Identity(), f"{__name__}.CRITERION", SAVING[:1], "its class"),
    ]:
        _, notes = checked(problem_of(tagger(layer), padded(), loss), *overrides)
        assert any(words in note for note in notes)


def test_a_checkpoint_has_the_state_of_a_count() -> None:
    trained, resumed = nn.Identity(), nn.Identity()
    trained.steps, resumed.steps = itertools.count(1, 2), itertools.count(1, 2)
    attributes = ModuleAttributes(trained)
    next(trained.steps)
    ModuleAttributes(resumed).load_state_dict(attributes.state_dict(), torch.device("cpu"))
    assert [next(resumed.steps), next(resumed.steps)] == [3, 5]


class Logging(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.seen = []
        self.bank = []
        self.queue = deque(maxlen=100)

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        if self.training:
            for container in (self.seen, self.bank, self.queue):
                container.append(hidden.detach().numpy().copy())
        return hidden * (1 + len(self.bank))


def test_a_log_is_for_checkpoints_and_not_for_snapshots() -> None:
    roles = find_changed_attributes(problem_of(tagger(Logging()), padded(), tokens)).roles
    model = tagger(Logging())
    attributes = ModuleAttributes(model, roles)
    model[4](torch.ones(2))
    assert attributes.encode_for_snapshot().keys() == {"4.bank:attribute", "4.queue:attribute"}
    assert "seen" in attributes.state_dict()["encoded"]["4"]


class Recurrent(nn.Module):
    state: tuple[torch.Tensor, ...] = ()

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        hidden = hidden + sum(part.detach() for part in self.state if len(part) == len(hidden))
        self.state = (hidden,)
        return hidden


def test_a_hidden_state_is_for_checkpoints_and_not_for_snapshots() -> None:
    attributes = find_changed_attributes(problem_of(tagger(Recurrent()), padded(), tokens))
    assert attributes.roles.activations == attributes.roles.of_batch == (("4", "state"),)
    assert not attributes.unsaved and not attributes.missed


class Weighted(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weights = dict.fromkeys(range(20_000), 1.0)

    def forward(self, scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        self.weights[0] *= 0.9 if self.training else 1.0
        return self.weights[0] * tokens(scores, labels)


def test_a_value_in_a_long_dict_is_noticed() -> None:
    assert find_changed_attributes(problem_of(tagger(), padded(), Weighted())).evaluated == ("problem.loss.weights",)
