"""Mixed precision keeps a model's inputs where it can, and replicas that drift apart are reported."""

import pytest
import torch
from own_models import CLASSES, assert_equal, by_pytorch, by_twinclock, checked, execute_checked, executed
from split_models import made
from torch import nn

from harness.runner.evaluation.warnings import find_warnings

MIXED = {
    "fsdp": ["algorithm=fsdp", "algorithm.param_dtype=bfloat16"],
    "checkpointed": ["algorithm=fsdp", "algorithm.param_dtype=bfloat16", "algorithm.checkpointing=true"],
    "inner": ["algorithm=local_sgd", "algorithm/inner=fsdp", "algorithm.inner.param_dtype=bfloat16"],
}
SEEN = []  # the dtypes of time steps and of results in the passes of `Timed`


class Timed(nn.Module):
    """A block that embeds time steps, and multiplies its other input by a parameter itself."""

    def __init__(self):
        super().__init__()
        self.embedding = nn.Linear(1, CLASSES)
        self.weight = nn.Parameter(torch.eye(4))

    def forward(self, x, steps):
        result = x @ self.weight + self.embedding(steps.sin())
        SEEN.append((steps.dtype, result.dtype))
        return result


class Denoiser(nn.Module):
    def __init__(self):
        super().__init__()
        self.blocks = nn.ModuleList([Timed(), Timed()])

    def forward(self, x):
        steps = 1000 * x[:, :1]
        for block in self.blocks:
            x = block(x, steps=steps)
        return x


class Lookup(nn.Module):
    def __init__(self, max_norm=None, clamps=False):
        super().__init__()
        self.entities = nn.Embedding(40, 4, max_norm=max_norm)
        self.head = nn.Linear(4, CLASSES)
        self.clamps = clamps

    def forward(self, x):
        if self.clamps:
            self.entities.weight.data.clamp_(-1, 1)
        return self.head(self.entities((20 + 19 * x[:, 1]).long()))


@pytest.mark.parametrize("route", MIXED)
def test_time_steps_reach_the_blocks_unrounded_and_activations_stay_narrow(route):
    problem = made(Denoiser)
    setup, notes = checked(problem, *MIXED[route])
    execute_checked(problem, setup)
    assert set(SEEN[-8:]) == {(torch.float64, torch.bfloat16)}
    (note,) = (each for each in notes if "rounds" in each)
    assert "input 0 of Timed.forward" in note and "steps" not in note


def test_a_model_that_begins_with_a_layer_gets_no_note_about_inputs():
    problem = made(lambda: nn.Sequential(nn.Linear(4, 4), nn.Tanh(), nn.Linear(4, CLASSES)))
    assert not [each for each in checked(problem, *MIXED["fsdp"])[1] if "rounds" in each]


def build_renormed():
    return Lookup(max_norm=1.0)


@pytest.mark.slow(except_for=["algorithm=all_reduce", "algorithm=ddp hardware=cpu"])
@pytest.mark.parametrize(
    "settings",
    ["algorithm=ddp", "algorithm=all_reduce", "algorithm=ddp hardware=cpu"],
)
def test_replicas_that_drift_apart_are_named(settings):
    problem = made(build_renormed)
    setup, _ = checked(problem, *settings.split())
    execution, _ = execute_checked(problem, setup)
    assert execution.metrics["run/unequal_parameters"] == ["entities.weight"]
    assert "entities.weight" in find_warnings(setup, execution.metrics, [{}], None)[0].text


@pytest.mark.parametrize("compression", ["none", "top_k", "power_sgd"])
def test_a_write_that_all_replicas_make_is_not_reported(compression):
    problem = made(lambda: Lookup(clamps=True))
    execution, _ = executed(problem, "algorithm=all_reduce", f"algorithm/compression={compression}", workers=3)
    assert not [key for key in execution.metrics if "unequal" in key or "checksums" in key]


def build_clamped():
    return Lookup(clamps=True)


@pytest.mark.parametrize("hardware", ["sim_ethernet", pytest.param("cpu", marks=pytest.mark.slow)])
@pytest.mark.parametrize("build", [build_renormed, build_clamped])
def test_zero1_keeps_the_writes_of_all_workers(build, hardware):
    problem = made(build)
    weights = by_twinclock(problem, "algorithm=zero1", f"hardware={hardware}")
    assert_equal(weights, by_pytorch(problem, "sgd"))
