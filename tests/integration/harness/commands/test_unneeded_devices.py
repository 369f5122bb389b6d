"""A command hides the GPUs from its own process if none of its runs needs one."""

import os

import pytest
from commands import command, module, python

from harness.commands.unneeded_devices import hide_devices_from_runs
from harness.settings.composing import composed

VISIBLE = "CUDA_VISIBLE_DEVICES"
TINY = ["problem=least_squares", "problem.samples=100", "problem.features=5", "budget.epochs=1", "baseline=none"]
NOTING = """
import os

from harness.problems.built_in.least_squares import LeastSquares

with open("seen.txt", "a") as file:
    print(repr(os.environ["CUDA_VISIBLE_DEVICES"]), file=file)
"""


@pytest.mark.parametrize(
    ("settings", "visible"),
    [
        ("hardware=sim_dgx,cpu,netns4 seed=range(0,1000000) algorithm.learning_rate=interval(0,1)", ""),
        ("hardware=torchrun hardware.backend=gloo", ""),
        ("hardware=torchrun hardware.backend=gloo,nccl", "0"),
        ("hardware=sim_dgx,gpus", "0"),
        ("hardware=sim_dgx hardware.values_on=1,cuda", "0"),
        ("hardware=sim_dgx,gpus hardware.values_on=2", "0"),  # a sweep drops the setting for real GPUs
        ("hardware=cpu hardware._target_=my_module.Machine", "0"),
    ],
)
def test_gpus_stay_visible_if_any_run_may_need_one(settings, visible, monkeypatch):
    monkeypatch.setenv(VISIBLE, "0")
    hide_devices_from_runs(settings.split(), composed)
    assert os.environ[VISIBLE] == visible


@pytest.fixture
def noting(tmp_path, monkeypatch):
    """Return the settings of a run whose module writes the GPUs that it sees into seen.txt when it is imported."""
    (tmp_path / "noting.py").write_text(NOTING)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(VISIBLE, "0")
    return ["algorithm=sgd", *TINY, "problem._target_=noting.LeastSquares", "tracking=files"]


@pytest.mark.slow(except_for=["run"])
@pytest.mark.parametrize(
    ("settings", "seen"),
    [
        pytest.param("hardware=sim_ethernet", ["''"], id="run"),
        pytest.param("-m hardware=sim_ethernet seed=0,1 hydra.sweeper.n_jobs=1", ["''"], id="sweep"),
        pytest.param(
            "-m hardware=sim_ethernet,gpus seed=0,1 hydra.sweeper.n_jobs=2",
            ["'0'", "''", "''"],
            id="mixed sweep",
            marks=pytest.mark.linux("jobs side by side"),
        ),
    ],
)
def test_the_users_code_sees_gpus_only_in_a_process_that_may_need_them(noting, settings, seen, tmp_path):
    command(*settings.split(), *noting, "--config-dir", str(tmp_path), cwd=tmp_path)
    assert (tmp_path / "seen.txt").read_text().split() == seen


@pytest.mark.slow
def test_a_tuning_on_simulated_hardware_sees_no_gpu(noting, tmp_path):
    settings = [setting for setting in noting if not setting.startswith(("baseline=", "budget."))]
    flags = ["--seeds=1", "--jobs=2", f"--config-dir={tmp_path}"]
    done = module("harness.commands.tune", "hardware=sim_ethernet", *settings, *flags, cwd=tmp_path)
    assert (tmp_path / "seen.txt").read_text().split() == ["''"] * 3, done.stderr


@pytest.mark.slow
def test_a_script_keeps_its_gpus_when_it_starts_a_run(noting, tmp_path):
    call = f"twinclock.run('hardware=sim_ethernet', *{noting}, config_dir='.', quiet=True)"
    done = python("-c", f"import os, twinclock; {call}; print(os.environ['{VISIBLE}'])", cwd=tmp_path)
    assert done.stdout.split() == ["0"], done.stderr
    assert (tmp_path / "seen.txt").read_text().split() == ["''"]
