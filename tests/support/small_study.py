"""Writes a user's module and the file of its problem into a folder, and runs commands on them."""

import json
from pathlib import Path

import yaml
from commands import command

OPTION = """
defaults: [custom, _self_]
model: {_target_: script.Net}
dataset: {_target_: script.dataset}
loss: {_target_: script.criterion}
minibatch_learning_rate: 0.1
"""
CHOICES = ["--config-dir", "study", "problem=mine", "hardware.num_workers=2", "tracking=files"]


def write_study(folder: Path, code: str, settings: str = "") -> None:
    """Write a study whose code defines `Net`, `dataset` and `criterion`, with lines that change its YAML file."""
    (folder / "study/problem").mkdir(parents=True)
    (folder / "study/script.py").write_text(code)
    (folder / "study/problem/mine.yaml").write_text(yaml.safe_dump(yaml.safe_load(OPTION + settings)))


def run_study(folder: Path, settings: str, name: str = "run") -> dict:
    """Run the study in a folder, by default with all-reduce on two simulated workers. Return the summary."""
    usual = ["algorithm=all_reduce", "hardware=sim_ethernet", "budget.epochs=2", "budget.observations=2"]
    by_key = {setting.partition("=")[0]: setting for setting in [*usual, *settings.split()]}
    done = command(*CHOICES, *by_key.values(), f"hydra.run.dir=runs/{name}", cwd=folder)
    assert done.returncode == 0, done.stderr
    return json.loads((folder / "runs" / name / "summary.json").read_text())
