"""A met target, a vanished learning rate and a stage's error are each reported with their cause."""

import json

import pytest
from commands import command
from composed import checked

from harness.errors import describe_error

RUN = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", "hardware.num_workers=2"]
TORCH = ["algorithm/schedule=torch", "budget.epochs=5"]
SCHEDULER = "algorithm.schedule.name=torch.optim.lr_scheduler."
STEP_LR = [*TORCH, f"{SCHEDULER}StepLR", "+algorithm.schedule.options.step_size=3"]
IN_EPOCHS = "++algorithm.schedule.interval=epoch"
SKIPS = """
import torch
from torch import nn


class Down(nn.Linear):
    def __init__(self, kept):
        super().__init__(4, 4)
        self.kept = kept

    def forward(self, x):
        self.kept["skip"] = super().forward(x)
        return self.kept["skip"]


class Up(Down):
    def forward(self, x):
        return nn.Linear.forward(self, x) + self.kept["skip"]


def model():
    kept = {}
    return nn.Sequential(Down(kept), nn.Linear(4, 4), nn.Linear(4, 4), Up(kept))


def rows():
    x = torch.randn(64, 4, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(x, x.argmax(1))
"""
SKIPS_FILE = """
defaults: [custom, _self_]
model: {_target_: skips.model}
dataset: {_target_: skips.rows}
loss: {_target_: torch.nn.CrossEntropyLoss}
"""


def summarize_run(folder, *overrides):
    done = command(*RUN, "baseline=none", "tracking=files", "budget.observations=8", *overrides, runs_dir=folder)
    assert done.returncode == 0, done.stderr
    (file,) = folder.rglob("summary.json")
    return json.loads(file.read_text())


@pytest.mark.parametrize(
    ("target", "fix"),
    [
        (["target.metric=eval/accuracy", "target.value=0.8", "target.mode=min"], "target.mode=max"),
        (["target.loss=0.4", "target.mode=max", "budget.until_target=true"], "target.mode=min"),
    ],
)
def test_a_target_that_the_initial_model_meets_gets_a_warning(tmp_path, target, fix):
    warning = summarize_run(tmp_path, "budget.epochs=1", *target)["run/warning"]
    assert "initial model" in warning and fix in warning and "learning_rate" not in warning


@pytest.mark.parametrize(
    ("schedule", "vanishes"),
    [
        (STEP_LR, True),
        ([*TORCH, f"{SCHEDULER}MultiStepLR", "+algorithm.schedule.options.milestones=[2,4]"], True),
        ([*TORCH, f"{SCHEDULER}PolynomialLR"], True),
        ([*STEP_LR, IN_EPOCHS], False),
        ([*TORCH, f"{SCHEDULER}OneCycleLR"], False),
        (TORCH, False),
    ],
)
def test_a_rate_that_vanishes_early_gets_a_note_before_the_run(schedule, vanishes):
    _, notes = checked(*RUN, *schedule)
    assert any("vanishes" in note and IN_EPOCHS in note for note in notes) == vanishes


def test_the_advice_on_a_vanished_rate_names_a_fix_that_works(tmp_path):
    stuck = summarize_run(tmp_path / "steps", *STEP_LR)
    advice = stuck.get("run/warning") or stuck["target/advice"]
    assert IN_EPOCHS in advice and "algorithm.learning_rate" not in advice
    assert summarize_run(tmp_path / "epochs", *STEP_LR, IN_EPOCHS)["train/loss"] < stuck["train/loss"] / 2


@pytest.mark.parametrize("hardware", ["sim_ethernet", pytest.param("cpu", marks=pytest.mark.slow)])
def test_the_error_of_a_stage_has_its_cause(tmp_path, hardware):
    (tmp_path / "skips.py").write_text(SKIPS)
    (tmp_path / "problem").mkdir()
    (tmp_path / "problem/skips.yaml").write_text(SKIPS_FILE)
    chosen = ["problem=skips", "algorithm=pipeline", f"hardware={hardware}", "hardware.num_workers=2", "budget.steps=2"]
    done = command("--config-dir", str(tmp_path), *chosen, "baseline=none", "tracking=none", runs_dir=tmp_path / "runs")
    last = done.stderr.splitlines()[-1]
    assert done.returncode == 1 and last.startswith("error: ") and last.endswith("KeyError: 'skip'")


def test_an_error_without_a_first_line_is_described_by_its_cause_its_text_or_its_place():
    empty = RuntimeError()
    empty.__context__ = ValueError("the cause\nand more")
    assert describe_error(empty) == "RuntimeError, caused by ValueError: the cause"
    assert describe_error(ImportError("\nIt needs:\n  a library\n")) == "ImportError: It needs: a library"
    with pytest.raises(AssertionError) as raised:
        raise AssertionError
    assert describe_error(raised.value).startswith("AssertionError, at ")
