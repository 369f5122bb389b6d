"""Every command that forks works where torch sees an accelerator, after whose first backward pass no fork can train."""

import os
import subprocess
import sys

import pytest
from commands import ROOT, python
from patience import PATIENCE_S
from predicting import LLAMA

pytestmark = pytest.mark.linux("forking a process that has imported torch")
WITH_DEVICE = str(ROOT / "tests/support/with_device")
SMALL = ["problem=digits_mlp", "hardware.num_workers=2", "tracking=files"]
SHORT = [*SMALL, "budget.steps=2", "baseline=none"]
BACKWARD = "import torch; torch.ones(1, requires_grad=True).sum().backward()"


def run_beside_device(folder, *arguments):
    """Return the output of a new Python, whose processes all have the stand-in device."""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([WITH_DEVICE, str(ROOT)])}
    options = {"cwd": folder, "env": environment, "capture_output": True, "text": True, "timeout": PATIENCE_S}
    done = subprocess.run([sys.executable, *arguments], check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_stand_in_device_breaks_autograd_in_a_fork():
    code = f"import os, stand_in_device\n{BACKWARD}\nif os.fork(): os.wait()\nelse: {BACKWARD}"
    assert "fork-based multiprocessing" in python("-c", code, PYTHONPATH=WITH_DEVICE).stderr


def test_the_ranks_of_a_simulated_script_run_a_backward_pass(tmp_path):
    (tmp_path / "train.py").write_text(f"{BACKWARD}; print('trained')")
    code = "import runpy, stand_in_device; runpy.run_module('harness.commands.launch', run_name='__main__')"
    arguments = ["--hardware", "sim_ethernet", "--num-workers", "2", "tracking=none", "train.py"]
    done = python("-c", code, *arguments, cwd=tmp_path, PYTHONPATH=WITH_DEVICE)
    assert done.returncode == 0 and "trained" in done.stdout, done.stderr


@pytest.mark.slow
def test_a_sweep_of_split_models_finishes_on_both_clocks(tmp_path):
    swept = ["algorithm=fsdp,pipeline", "hardware=sim_ethernet,cpu", "hydra.sweeper.n_jobs=2", "loader.num_workers=1"]
    assert "4 jobs finished" in run_beside_device(tmp_path, ROOT / "run.py", "-m", *SHORT, *swept)


@pytest.mark.slow
def test_a_tuning_finishes(tmp_path):
    settings = [*SMALL, "algorithm=fsdp", "hardware=sim_ethernet", "target.loss=2", "--jobs=2", "--seeds=1"]
    assert "report.html" in run_beside_device(tmp_path, "-m", "harness.commands.tune", *settings)


@pytest.mark.slow
def test_a_plan_finishes(tmp_path):
    settings = [*LLAMA, "hardware.num_workers=2", "--global-batch=2", "--top=1"]
    assert "Times are virtual" in run_beside_device(tmp_path, "-m", "harness.commands.plan", *settings)


@pytest.mark.slow
def test_repeated_runs_from_python_finish(tmp_path):
    settings = [*SHORT, "algorithm=fsdp", "hardware=sim_ethernet"]
    run_beside_device(tmp_path, "-c", f"{BACKWARD}\nimport twinclock\nfor _ in range(3): twinclock.run(*{settings})")
    assert len([*tmp_path.glob("runs/*/*/model.safetensors")]) == 3
