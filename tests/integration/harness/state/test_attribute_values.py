"""Snapshots, saved weights and checkpoints carry the attributes that training changes."""

import enum
import random
from collections import defaultdict, deque
from pathlib import Path

import numpy as np
import pytest
import torch
from composed import setup
from lasting import outcome_of
from safetensors.torch import load_file
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import TensorDataset

from harness.core.checkpoints.export import checkpoint_at, export
from harness.runner.setup import Setup
from harness.state.attributes import AttributeRoles, ModuleAttributes
from harness.state.buffers import load_buffers_
from harness.state.weights import load_weights_

FEATURES = torch.randn(48, 4, dtype=torch.float64, generator=torch.Generator().manual_seed(0)) + 3
LABELS = FEATURES.argmax(1)
STEPS = 8
CPU = torch.device("cpu")


class Phase(enum.Enum):
    EARLY = 1
    LATE = 2


class Ramp:
    steps = 0

    def __init__(self) -> None:
        self.shape = lambda steps: steps / (steps + 4)


class Annealed(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layer = nn.Linear(4, 4)
        self.mean = 0.0
        self.ramp = Ramp()
        self.noise = np.random.default_rng(0)

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        if self.training:
            self.mean = 0.5 * self.mean + 1.5
            self.ramp.steps += 1
            inputs = inputs + self.noise.normal()
        return self.layer(inputs - self.mean) * self.ramp.shape(self.ramp.steps + 1)


def make_dataset() -> TensorDataset:
    return TensorDataset(FEATURES, LABELS)


def prepare(*more: str) -> Setup:
    problem = ["problem=custom", f"problem.model={__name__}.Annealed", f"problem.dataset={__name__}.make_dataset"]
    problem += ["problem.loss=torch.nn.CrossEntropyLoss", "problem.dtype=float64"]
    run = ["algorithm.learning_rate=0.1", "algorithm.batch_size=6", "budget.epochs=2", "budget.observations=2"]
    usual = ["algorithm=all_reduce", "hardware=sim_ethernet"]
    chosen = [word for word in usual if not any(other.split("=")[0] == word.split("=")[0] for other in more)]
    return setup(*problem, *run, *chosen, "hardware.num_workers=2", "baseline=none", "tracking=files", *more)


@pytest.mark.slow(except_for=["algorithm=all_reduce", "algorithm=local_sgd"], all_cases=True)
@pytest.mark.parametrize(
    "settings",
    [
        "algorithm=all_reduce",
        "algorithm=local_sgd",
        "algorithm=parameter_server algorithm.consistency=synchronous",
        "algorithm=ddp hardware=cpu",
        "algorithm=fsdp hardware=cpu evaluate_on=workers",
    ],
)
def test_the_evaluated_and_the_saved_model_have_the_trained_attributes(settings: str, tmp_path: Path) -> None:
    outcome = outcome_of(prepare(*settings.split()), tmp_path)
    assert outcome.failure is None
    model = Annealed().double()
    for _ in range(STEPS):  # this advances the attributes
        model(FEATURES)
    model.load_state_dict(load_file(tmp_path / "model.safetensors"))
    expected = cross_entropy(model.eval()(FEATURES), LABELS).item()
    assert outcome.summary["train/loss"] == pytest.approx(expected, rel=1e-12)
    loaded = Annealed().double()
    load_weights_(loaded, tmp_path / "model.safetensors")
    assert torch.equal(loaded.eval()(FEATURES), model(FEATURES))


def test_a_snapshot_after_the_algorithm_has_returned_has_the_attributes(tmp_path: Path) -> None:
    assert outcome_of(prepare("algorithm=ensemble", "algorithm.members=2"), tmp_path).failure is None
    for name in ("model.safetensors", "model-1.safetensors"):
        load_weights_(model := Annealed().double(), tmp_path / name)
        assert model.ramp.steps == STEPS


def test_a_restart_and_the_weights_of_a_checkpoint_keep_helpers_and_generators(tmp_path: Path) -> None:
    saving = "checkpoint.every_epochs=1", "checkpoint.keep=1", "hardware/compute=fixed"
    whole = outcome_of(prepare(*saving), tmp_path / "whole").summary
    fault = f"faults.times_s=[{0.8 * whole['time/run_s']}]"
    restarted = outcome_of(prepare(*saving, fault), tmp_path / "restarted").summary
    assert restarted["time/run_s"] > whole["time/run_s"] and restarted["train/loss"] == whole["train/loss"]
    export(checkpoint_at(tmp_path / "whole" / "checkpoints"), tmp_path / "model.safetensors")
    load_weights_(model := Annealed().double(), tmp_path / "model.safetensors")
    assert model.ramp.steps == STEPS


def make_module() -> nn.Module:
    module = nn.Linear(2, 2)
    module.phase = Phase.EARLY
    module.counts = defaultdict(int)
    module.recent = deque(maxlen=2)
    module.sums = [torch.zeros(2)] * 2
    module.previous = module.weight.detach()
    module.teacher = [nn.Linear(2, 2)]
    module.generators = random.Random(0), np.random.RandomState(0), torch.Generator(), np.random.default_rng(0)
    module.constant = np.arange(3)
    return module


def draw(module: nn.Module) -> list[float]:
    python, legacy, of_torch, of_numpy = module.generators
    return [python.random(), legacy.normal(), torch.rand((), generator=of_torch).item(), of_numpy.normal()]


@pytest.mark.parametrize("way", ["snapshot", "checkpoint"])
def test_all_kinds_of_values_reach_a_new_model(way: str) -> None:
    trained = make_module()
    attributes = ModuleAttributes(trained, AttributeRoles())
    trained.phase = Phase.LATE
    trained.counts[1, "a"] += 1
    trained.recent.extend([np.float32(1), np.ones(2), None])
    trained.sums = [torch.ones(2), torch.ones(3, dtype=torch.bfloat16)]
    trained.teacher[0].weight.data.fill_(5)
    draw(trained)
    new = make_module()
    if way == "snapshot":
        trained.previous = torch.full((2, 2), 9.0)
        encoded = attributes.encode_for_snapshot()
        assert "constant:attribute" not in encoded
        load_buffers_(new, encoded)
        assert torch.equal(new.previous, trained.previous) and not torch.equal(new.weight, new.previous)
    else:
        ModuleAttributes(new).load_state_dict(attributes.state_dict(), CPU)
    assert new.phase is Phase.LATE and new.counts == {(1, "a"): 1} and new.counts["other"] == 0
    np.testing.assert_equal(list(new.recent), list(trained.recent))
    torch.testing.assert_close(new.sums, trained.sums)
    assert torch.equal(new.teacher[0].weight, trained.teacher[0].weight)
    assert draw(new) == draw(trained)


def test_what_the_algorithm_sets_up_is_not_evaluated() -> None:
    module = make_module()
    attributes = ModuleAttributes(module, AttributeRoles())
    module.out_features = 1
    attributes.begin_training()
    assert attributes.encode_for_snapshot() == {}
