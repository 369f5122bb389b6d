"""A caveat names the attributes that training changes and evaluation lacks, and no others."""

from types import SimpleNamespace

import pytest
import torch
from own_losses import padded, problem_of, tagger, tokens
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
        self.steps = 0
        self.stepped = 1.0
        self.ramp = SimpleNamespace(level=0)
        self.is_cached = False
        self.teacher = nn.Dropout()
        self.register_buffer("buffer", torch.zeros(()))

    def forward(self, scores: torch.Tensor) -> torch.Tensor:
        if self.training:
            self.temperature *= 0.9
            self.mean += 1
            if self.steps > 0 and self.steps % 8 == 0:
                self.stepped /= 2
            self.ramp.level += 1
            self.buffer += 1
        if not self.is_cached:
            self.cache = torch.ones(())
            self.is_cached = True
        scores = self.teacher.eval()(scores)
        self.last = len(scores)
        self.steps += self.training
        factors = {"steps": self.steps > 1000, "ramp": self.ramp.level}
        return scores * (1 + factors.get(self.used, getattr(self, self.used)))


class StatefulLoss(Stateful):
    def forward(self, scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return tokens(super().forward(scores), labels)


CRITERION = StatefulLoss("last")


@pytest.mark.parametrize("used", ["temperature", "mean", "ramp", "steps", "stepped"])
def test_an_attribute_that_evaluation_lacks_is_named(used: str) -> None:
    assert find_changed_attributes(problem_of(tagger(Stateful(used)), padded(), tokens)).missed == (f"model.4.{used}",)


@pytest.mark.parametrize("used", ["cache", "last", "buffer"])
def test_caches_overwritten_values_and_buffers_give_no_caveat(used: str) -> None:
    assert list_code_caveats(problem_of(tagger(Stateful(used), nn.Dropout()), padded(), tokens)) == []


def test_the_evaluated_loss_lacks_even_its_buffers() -> None:
    (caveat,) = list_code_caveats(problem_of(tagger(), padded(), StatefulLoss("buffer")))
    assert caveat.sentence == "training changes problem.loss.buffer, but the loss is evaluated in its initial state"


def test_a_loss_with_state_that_was_made_at_import_gets_a_caveat() -> None:
    (caveat,) = list_code_caveats(problem_of(tagger(), padded(), f"{__name__}.CRITERION"))
    assert "problem.loss.temperature" in caveat.sentence and "its class" in caveat.fix
