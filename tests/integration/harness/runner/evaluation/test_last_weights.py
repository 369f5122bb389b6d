"""A run that is stopped keeps the weights of its last evaluation, and leaves no process behind."""

import os
import signal
import time
from types import SimpleNamespace

import psutil
import pytest
import torch
from commands import ROOT, Python, command
from patience import PATIENCE_S
from safetensors.torch import load_file
from small_study import CHOICES, write_study

from harness.core.checkpoints.folder import CheckpointFolder
from harness.records.record import Record
from harness.runner.evaluation.cancelling import Cancelled
from harness.runner.resume.attempts import Attempts

CODE = """
import collections, os, pathlib, time, torch
criterion = torch.nn.CrossEntropyLoss
steps = collections.Counter()  # by model; an attribute would be saved with the weights
class Net(torch.nn.Linear):
    def __init__(self):
        super().__init__(4, 4)
    def forward(self, x):
        steps[self] += self.training
        if steps[self] == 40:
            pathlib.Path("stalled").touch()
            while "CRASH" not in os.environ:
                time.sleep(0.01)
            raise OSError("the device is gone")
        return super().forward(x)
def dataset():
    x = torch.randn(256, 4, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(x, x.argmax(1))
"""
RUN = "algorithm=all_reduce algorithm.batch_size=8 algorithm.learning_rate=0.1 budget.epochs=4 budget.observations=4"
RUN += " baseline=none target.loss=null hydra.run.dir=run"


def stop_run(folder, settings, numbers, code=CODE, **variables):
    """Signal all processes of a run that has stalled in its third epoch. Return its status and its last words."""
    write_study(folder, code)
    arguments = [ROOT / "run.py", *CHOICES, *RUN.split(), *settings.split()]
    with Python(arguments, cwd=folder, env=os.environ | variables, leads="session") as process:
        wait_until(lambda: (folder / "stalled").exists() or process.poll() is not None)
        children = psutil.Process(process.pid).children(recursive=True) if numbers else []
        for number in numbers:
            os.killpg(process.pid, number)
            if "checkpoint" in settings:  # two signals that are pending at once would count as one
                wait_until(lambda: (folder / "run/checkpoints/stop").exists() or process.poll() is not None)
        said = process.communicate(timeout=PATIENCE_S)[1]
    wait_until(lambda: not any(map(is_alive, children)))
    return process.returncode, said


def is_alive(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def wait_until(condition):
    deadline_s = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


def assert_weights_are_those_of_the_last_row(folder):
    names = {}
    exec(CODE, names)  # not the study's script, which may replace functions of the harness
    inputs, labels = names["dataset"]().tensors
    model = torch.nn.Linear(4, 4)
    model.load_state_dict(load_file(folder / "run/model.safetensors"))
    row = Record(folder / "run").rows()[-1]
    assert row["progress/epoch"] == 2
    loss = torch.nn.functional.cross_entropy(model(inputs), labels).item()
    assert loss == pytest.approx(row["train/loss"], rel=1e-5)  # float32 sums in another order


@pytest.mark.slow(except_for=["hardware=sim_ethernet-SIGTERM"], all_cases=True)
@pytest.mark.parametrize(
    ("settings", "name"),
    [
        ("hardware=sim_ethernet", "SIGTERM"),
        ("hardware=cpu", "SIGINT"),
        ("hardware=cpu evaluate_on=workers", "SIGTERM"),
    ],
)
def test_a_stopped_run_keeps_the_weights_of_its_last_evaluation(settings, name, tmp_path):
    status, said = stop_run(tmp_path, settings, [getattr(signal, name)])
    assert status == 130 and "weights.load=run" in said, said
    assert_weights_are_those_of_the_last_row(tmp_path)


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("settings", ["", "checkpoint.every_s=600", "checkpoint.every_s=600 evaluate_on=workers"])
def test_a_run_whose_worker_crashes_keeps_them_until_it_has_a_checkpoint(settings, tmp_path):
    status, said = stop_run(tmp_path, f"hardware=sim_ethernet {settings}", [], CRASH="1")
    assert status == 1, said
    assert_weights_are_those_of_the_last_row(tmp_path)


@pytest.mark.slow
def test_the_first_checkpoint_replaces_the_weights_of_an_evaluation(tmp_path):
    settings = "hardware=sim_ethernet evaluate_on=workers checkpoint.every_epochs=1.5"
    assert stop_run(tmp_path, settings, [], CRASH="1")[0] == 1
    assert CheckpointFolder(tmp_path / "run").latest() and not (tmp_path / "run/model.safetensors").exists()


@pytest.mark.slow
def test_they_do_not_hide_the_checkpoint_of_a_resumed_run(tmp_path):
    stop_run(tmp_path, "hardware=sim_ethernet checkpoint.every_s=600", [], CRASH="1")
    (tmp_path / "study/script.py").write_text("import os; os.environ['CRASH'] = '1'" + CODE)
    assert command("resume=run", "checkpoint.every_epochs=1", cwd=tmp_path).returncode == 1
    assert CheckpointFolder(tmp_path / "run").latest() and not (tmp_path / "run/model.safetensors").exists()
    assert (tmp_path / "run/weights-aside-1/model.safetensors").exists()


@pytest.mark.slow
def test_a_stopped_extension_does_not_keep_the_weights_of_the_finished_run_as_its_result(tmp_path):
    write_study(tmp_path, CODE)
    settings = RUN.replace("budget.epochs=4", "budget.epochs=1 hardware=sim_ethernet checkpoint.every_epochs=1")
    assert command(*CHOICES, *settings.split(), "checkpoint.keep=1", cwd=tmp_path).returncode == 0
    finished = (tmp_path / "run/model.safetensors").read_bytes()
    assert command("resume=run", "budget.epochs=8", cwd=tmp_path, CRASH="1").returncode == 1
    assert not (tmp_path / "run/model.safetensors").exists()
    assert (tmp_path / "run/weights-aside-1/model.safetensors").read_bytes() == finished


@pytest.mark.slow
def test_a_resumed_sweep_moves_them_aside_when_it_starts_a_job_again(tmp_path):
    write_study(tmp_path, CODE)
    settings = RUN.replace("hydra.run.dir=run", "hardware=sim_ethernet")
    for arguments in ([*CHOICES, *settings.split()], ["resume=last"]):
        assert command("-m", *arguments, cwd=tmp_path, CRASH="1").returncode == 1
    assert list(tmp_path.glob("runs/sweeps/*/*/weights-aside-1/model.safetensors"))


INTERRUPT_AGAIN = """
import harness.runner.{module}
def interrupt(*arguments):
    raise KeyboardInterrupt
harness.runner.{module}.{function} = interrupt
"""


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("step", ["evaluate.summarize_measurements", "run.add_advice_", "record.store_caveats_"])
def test_a_second_ctrl_c_in_the_last_steps_leaves_a_true_status_and_message(step, tmp_path):
    module, function = step.split(".")
    code = CODE + INTERRUPT_AGAIN.format(module=module, function=function)
    status, said = stop_run(tmp_path, "hardware=sim_ethernet evaluate_on=workers", [signal.SIGINT], code)
    num_points = len(Record(tmp_path / "run").rows()) - 1
    assert status == 130 and "before the run began" not in said, said
    assert (f"({num_points} evaluation point" in said) == (num_points > 0), said
    assert Record(tmp_path / "run").summary()["run/status"] == "interrupted"
    if module == "run":
        assert_weights_are_those_of_the_last_row(tmp_path)


def test_ctrl_c_during_an_evaluation_announces_the_checkpoint(tmp_path, capfd):
    def cancel_evaluation():
        raise Cancelled

    attempts = SimpleNamespace(_folder=CheckpointFolder(tmp_path), was_told_to_stop=False)
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores Ctrl-C
    try:
        with pytest.raises(Cancelled), Attempts._save_on_signal(attempts, SimpleNamespace(stop=cancel_evaluation)):
            signal.raise_signal(signal.SIGINT)
    finally:
        signal.signal(signal.SIGINT, before)
    assert "saving a checkpoint" in capfd.readouterr().err


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("hardware", ["hardware=sim_ethernet", "hardware=cpu"])
def test_a_second_ctrl_c_ends_a_run_that_cannot_save_its_checkpoint(hardware, tmp_path):
    status, said = stop_run(tmp_path, f"{hardware} checkpoint.every_epochs=1", [signal.SIGINT] * 2)
    assert status == 130 and "Ctrl-C again" in said and "to continue from epoch 2" in said, said
