"""A command hides the GPUs from its own process if none of its runs needs one."""

import os

import pytest
import torch
from commands import command, module, python
from composed import setup

from harness.commands.unneeded_devices import hide_devices_from_runs
from harness.environment.devices import hide_devices
from harness.errors import UserError, summarize_error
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


@pytest.mark.slow(except_for=["run"], all_cases=True)
@pytest.mark.parametrize(
    ("settings", "seen"),
    [
        pytest.param("hardware=sim_ethernet", ["''"], id="run"),
        pytest.param("-m hardware=sim_ethernet seed=0,1 hydra.sweeper.n_jobs=1", ["''"], id="sweep"),
        pytest.param(
            "-m hardware=gpus,sim_ethernet hydra.sweeper.n_jobs=1 checkpoint.every_epochs=null,0.5",
            ["'0'", "''"],
            id="mixed sweep in turn",
            marks=pytest.mark.linux("jobs in another process"),
        ),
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


def encode_on_a_gpu():
    if not os.environ[VISIBLE]:
        raise RuntimeError("No CUDA GPUs are available")  # as torch's builds for CUDA do
    return torch.utils.data.TensorDataset(torch.eye(4).repeat(16, 1), torch.arange(64) % 2)


def test_a_dataset_that_needs_a_gpu_is_built_with_the_setting_that_its_error_names(monkeypatch):
    settings = ["algorithm=sgd", "hardware=sim_ethernet", "problem=custom", "algorithm.learning_rate=0.1"]
    settings += ["problem.model={_target_:torch.nn.Linear,in_features:4,out_features:2}"]
    settings += [
        f"problem.dataset={{_target_:{__name__}.encode_on_a_gpu}}",
        "problem.loss=torch.nn.functional.cross_entropy",
    ]
    monkeypatch.setenv(VISIBLE, "0")
    hide_devices_from_runs(settings, composed)
    with pytest.raises(UserError, match="TWINCLOCK_KEEP_GPUS=1"):
        setup(*settings)
    monkeypatch.setenv(VISIBLE, "0")
    monkeypatch.setenv("TWINCLOCK_KEEP_GPUS", "1")
    hide_devices_from_runs(settings, composed)
    assert setup(*settings).problem.num_samples > 0


def test_the_error_of_loading_cuda_tensors_names_the_setting_only_if_gpus_are_hidden(monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    with pytest.raises(RuntimeError) as raised:
        torch.serialization.default_restore_location(torch.UntypedStorage(4), "cuda:0")
    monkeypatch.setenv(VISIBLE, "0")
    assert "TWINCLOCK_KEEP_GPUS" not in summarize_error(raised.value)
    hide_devices()
    assert "TWINCLOCK_KEEP_GPUS=1" in summarize_error(raised.value)


@pytest.mark.slow
@pytest.mark.linux("jobs side by side")
def test_jobs_side_by_side_keep_the_gpus_on_request(noting, tmp_path):
    sweep = ["-m", "hardware=sim_ethernet", "seed=0,1", "hydra.sweeper.n_jobs=2"]
    command(*sweep, *noting, "--config-dir", str(tmp_path), cwd=tmp_path, TWINCLOCK_KEEP_GPUS="1")
    assert (tmp_path / "seen.txt").read_text().split() == ["'0'"] * 3
