"""Simulated runs, sweeps and comparisons need nothing that only Linux has; the rest says that it does."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from composed import setup

from harness.commands.calibrate import main as calibrate
from harness.deprecated.launch_command import main as launch
from harness.errors import UserError

ROOT = Path(__file__).parents[2]


@pytest.mark.ci
def test_a_simulated_sweep_runs_and_is_compared(tmp_path):
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).with_name("without_linux"))}
    sweep = ["algorithm=hogwild,my_local_sgd,parameter_server", "hardware=sim_numa2", "hardware.num_workers=2"]
    small = ["problem.synthetic_samples=2000", "budget.epochs=1", "budget.observations=2", "tracking=files"]
    run = ["run.py", "--config-dir", "tests/written_before", "-m", *sweep, *small, f"runs_dir={tmp_path}"]
    for arguments in (run, ["-m", "harness.compare", tmp_path]):
        done = subprocess.run([sys.executable, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True)
        assert done.returncode == 0 and "parameter_server" in done.stdout, done.stdout + done.stderr
    assert not any("numa_nodes" in path.read_text() for path in tmp_path.rglob("manifest.json"))  # /sys was hidden


@pytest.mark.parametrize("hardware", ["cpu", "numa2", "netns4"])
def test_real_hardware_says_that_it_needs_linux(monkeypatch, hardware):
    monkeypatch.setattr("harness.environment.system.is_linux", lambda: False)
    with pytest.raises(UserError, match=r"needs Linux: .*hardware=sim_"):
        setup("algorithm=all_reduce", f"hardware={hardware}")


def test_the_launcher_and_the_calibration_say_that_they_need_linux(monkeypatch, capsys):
    monkeypatch.setattr("harness.environment.system.is_linux", lambda: False)
    assert (launch(["--hardware", "sim_dgx", __file__]), calibrate([])) == (1, 1)
    assert capsys.readouterr().err.count("needs Linux") == 2
