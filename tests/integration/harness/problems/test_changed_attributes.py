"""A caveat names the attributes that training changes and evaluation lacks, and no others."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from own_losses import padded, problem_of, tagger, tokens
from own_models import checked
from torch import nn

from harness.problems.changed_attributes import find_changed_attributes
from harness.runner.evaluation.code_caveats import list_code_caveats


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
def test_an_attribute_that_evaluation_lacks_is_named(used: str) -> None:
    assert find_changed_attributes(problem_of(tagger(Stateful(used)), padded(), tokens)).missed == (f"model.4.{used}",)


@pytest.mark.parametrize("used", ["cache", "last", "buffer"])
def test_caches_overwritten_values_and_buffers_give_no_caveat(used: str) -> None:
    problem = problem_of(tagger(Stateful(used), nn.Dropout()), padded(), tokens)
    assert list_code_caveats(problem) == []


class Noisy(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.generator = np.random.default_rng(0)
        self.steps = 0

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        self.steps += 1
        self.activations = [hidden]
        return hidden + self.training * self.generator.normal()


class SavesItsNoise(Noisy):
    def get_extra_state(self) -> dict:
        return self.generator.bit_generator.state

    def set_extra_state(self, state: dict) -> None:
        self.generator.bit_generator.state = state


def test_only_a_run_with_checkpoints_names_the_state_that_they_lack() -> None:
    def list_notes(layer: nn.Module, *settings: str) -> list[str]:
        _, notes = checked(problem_of(tagger(layer), padded(), tokens), "algorithm=all_reduce", *settings)
        return [note for note in notes if "get_extra_state" in note]

    saving = "checkpoint.every_epochs=1", "tracking=files"
    (note,) = list_notes(Noisy(), *saving)
    assert note.startswith("training changes model.4.generator, which checkpoints do not save")
    assert not list_notes(Noisy())
    assert not list_notes(SavesItsNoise(), *saving)


class Recurrent(nn.Module):
    state: tuple[torch.Tensor, ...] = ()

    def forward(self, hidden: torch.Tensor) -> torch.Tensor:
        hidden = hidden + sum(part.detach() for part in self.state)
        self.state = (hidden.mean((0, 1)),)
        return hidden


def test_an_activation_that_the_next_pass_reads_is_named_as_unsaved() -> None:
    assert find_changed_attributes(problem_of(tagger(Recurrent()), padded(), tokens)).unsaved == ("model.4.state",)


class Weighted(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weights = dict.fromkeys(range(20_000), 1.0)

    def forward(self, scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        self.weights[0] *= 0.9 if self.training else 1.0
        return self.weights[0] * tokens(scores, labels)


def test_a_value_in_a_long_dict_is_noticed() -> None:
    assert find_changed_attributes(problem_of(tagger(), padded(), Weighted())).missed == ("problem.loss.weights",)


def test_the_evaluated_loss_lacks_even_its_buffers() -> None:
    (caveat,) = list_code_caveats(problem_of(tagger(), padded(), StatefulLoss("buffer")))
    assert caveat.sentence == "training changes problem.loss.buffer, but the loss is evaluated in its initial state"


def test_a_loss_with_state_that_was_made_at_import_gets_a_caveat() -> None:
    (caveat,) = list_code_caveats(problem_of(tagger(), padded(), f"{__name__}.CRITERION"))
    assert "problem.loss.temperature" in caveat.sentence and "its class" in caveat.fix
