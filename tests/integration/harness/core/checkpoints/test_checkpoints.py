"""The files of checkpoints, refusals, and `resume=` on the command line.

tests/integration/algorithms/test_algorithms_resume.py has the algorithms.
"""

import errno
import json
import os
import signal
from dataclasses import dataclass, replace

import numpy as np
import pytest
import torch
from commands import ROOT, Python, command
from lasting import outcome_of, small, weights_of
from own_models import Own, problem_of
from patience import PATIENCE_S
from split_models import Made
from torch import nn
from worlds import by_hand, free_port, together

from algorithms.all_reduce import AllReduce
from harness.commands.run.resume import continued
from harness.core.checkpoints import folder as files
from harness.core.checkpoints.folder import Checkpoint, CheckpointFolder
from harness.core.checkpoints.spent import Spent
from harness.errors import UserError
from harness.records.record import Record
from harness.runner.check import check_setup
from harness.runner.resume.lock import lock_folder
from harness.state.stateful import plain
from harness.terminal.commands import typed

CPU, SAVING = torch.device("cpu"), "checkpoint.every_epochs=0.4"


@pytest.fixture
def folder(tmp_path):
    folder = CheckpointFolder(tmp_path)
    folder.path.mkdir()
    folder.write(1, 0, {"weights": torch.ones(3)})
    folder.commit(Checkpoint(1, 10, 1, Spent()))
    return folder


def test_an_interrupted_save_keeps_the_previous_checkpoint(folder):
    (folder.path / "2").mkdir()
    (folder.path / "2/rank0.pt").symlink_to("/dev/full")
    with pytest.raises(UserError, match=r"rank0\.pt .*No space left on device.*free disk space"):
        folder.write(2, 0, {"weights": torch.ones(100_000)})
    (folder.path / "next.json").write_text('{"form')
    folder.tidy()
    assert sorted(each.name for each in folder.path.iterdir()) == ["1", "latest.json"]
    assert folder.latest().number == 1 and folder.read(1, 0, CPU)[0]["weights"].tolist() == [1, 1, 1]


class Executes:
    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return os.mkdir, (str(self.path),)


def test_loading_executes_no_code_and_names_a_damaged_file(folder, tmp_path):
    path = folder.path / "1/rank0.pt"
    whole = path.read_bytes()
    torch.save({"weights": Executes(tmp_path / "executed")}, path)
    with pytest.raises(UserError, match="not just tensors and plain values"):
        folder.read(1, 0, CPU)
    assert not (tmp_path / "executed").exists()
    for damaged in (whole[:-100], whole.replace(torch.ones(3).numpy().tobytes(), bytes(12))):
        path.write_bytes(damaged)
        with pytest.raises(UserError, match=r"rank0\.pt cannot be read"):
            folder.read(1, 0, CPU)


def test_a_state_that_could_not_be_loaded_is_refused_when_it_is_saved():
    with pytest.raises(UserError, match=r"optimizer\['seen'\]\[1\] .*ndarray"):
        plain({"seen": [1, np.ones(2)]}, "optimizer")


def test_a_full_disk_ends_a_run_that_then_resumes_to_the_same_weights(tmp_path, monkeypatch):
    def full_at_the_second(state, file):
        if "/2/__1_" in getattr(file, "name", ""):
            file.write(b"half of it")
            raise OSError(errno.ENOSPC, "No space left on device")
        save(state, file)

    save, setup = torch.save, small(SAVING, "budget.observations=5")
    with monkeypatch.context() as patched:
        patched.setattr(files.torch, "save", full_at_the_second)
        failed = outcome_of(setup, tmp_path)
    assert "No space left" in str(failed.failure) and len(failed.rows) == 5
    Record(tmp_path).rewrite(failed.rows)
    resumed, whole = outcome_of(setup, tmp_path), outcome_of(small("budget.observations=5"), tmp_path / "whole")
    assert weights_of(resumed, tmp_path) == weights_of(whole, tmp_path / "whole")
    assert [row["train/loss"] for row in resumed.rows] == [row["train/loss"] for row in whole.rows]


class Warming(nn.Linear):
    """A layer with state outside of its parameters and buffers."""

    def __init__(self):
        super().__init__(4, 4)
        self.passes, self.noise, self.seen = 0, torch.Generator().manual_seed(0), [0.0]

    def forward(self, inputs):
        if self.training:
            self.passes, self.mean, self.seen[0] = self.passes + 1, self.shift(inputs), self.seen[0] + 0.1
            inputs = inputs + self.mean + torch.rand(4, generator=self.noise) + self.seen[0]
        return super().forward(inputs) * min(1, 0.1 + self.passes / 10)

    def shift(self, inputs):
        return (getattr(self, "mean", 0) + inputs.mean(0)) / 2

    def get_extra_state(self):
        return self.seen

    def set_extra_state(self, state):
        self.seen = state


def test_attributes_and_extra_state_of_modules_are_restored(tmp_path):
    setup = small(SAVING, problem=problem_of(Made(Warming, {}), "float32", Own))
    assert weights_of(outcome_of(setup, tmp_path), tmp_path) == weights_of(outcome_of(setup, tmp_path), tmp_path)


@dataclass(frozen=True)
class Older(AllReduce):
    """A subclass, which may have state of its own."""


@dataclass(frozen=True)
class Twice(AllReduce):
    tracks_state = True

    def train(self, worker, problem):
        for _ in range(2):
            [*worker.batches(problem, self.batch_size)]


def test_an_algorithm_that_does_not_declare_its_state_is_refused(tmp_path):
    setup = small(SAVING)
    with pytest.raises(UserError, match=r"checkpoint\.every_epochs .* Older .* does not declare its state"):
        check_setup(replace(setup, algorithm=Older(**vars(setup.algorithm))))
    twice = outcome_of(check_setup(replace(setup, algorithm=Twice(**vars(setup.algorithm))))[0], tmp_path)
    assert "call worker.batches once" in str(twice.failure)


@pytest.mark.parametrize(
    ("overrides", "said"),
    [
        ([SAVING, "tracking=none"], "tracking=none keeps no files"),
        (["faults.mtbf_s=1", "+hardware.deaths.1=2.0"], r"faults\.mtbf_s cannot be set, since hardware\.deaths"),
        (["checkpoint.every_s=0"], r"checkpoint\.every_s must be > 0"),
        (["faults.times_s=[-1]"], r"faults\.times_s"),
    ],
)
def test_settings_that_cannot_work_are_refused(overrides, said):
    with pytest.raises(UserError, match=said):
        small(*overrides)


def test_resume_repeats_the_arguments_of_the_run_unless_they_are_given_again(tmp_path):
    asked = f"resume={tmp_path}"
    with pytest.raises(UserError, match="must name the folder of a run"):
        continued([asked])
    (tmp_path / "manifest.json").write_text("{}")
    with pytest.raises(UserError, match="a run without checkpoints"):
        continued([asked])
    (tmp_path / "manifest.json").write_text(json.dumps({"arguments": ["--config-dir", "a", "seed=1", SAVING]}))
    assert continued([asked, "checkpoint.every_epochs=2"])[:4] == [
        "--config-dir",
        os.path.abspath("a"),
        "seed=1",
        "checkpoint.every_epochs=2",
    ]
    with lock_folder(tmp_path), pytest.raises(UserError, match="still running"), lock_folder(tmp_path):
        pass


SIGNALLING = """
import os
import signal
import time
from dataclasses import dataclass
from pathlib import Path

from harness.problems.built_in.least_squares import LeastSquares

calls = 0
os.environ.setdefault("RUN_PID", str(os.getpid()))  # on busy cores workers leave the group of this process


@dataclass(frozen=True)
class Signalling(LeastSquares):
    def loss(self, model, samples):
        global calls
        calls += len(samples) > 2
        if calls == 12 and (name := os.environ.get("SIGNAL")) and Path(os.environ["ONCE"]).exists():
            Path(os.environ["ONCE"]).unlink(missing_ok=True)
            for pid in [-int(os.environ["RUN_PID"])] * ("GROUP" in os.environ) + [os.getpid()]:
                os.kill(pid, getattr(signal, name))
            while "GROUP" in os.environ and not [*Path(os.environ["ONCE"]).parent.rglob("stop")]:
                time.sleep(0.01)
        time.sleep(0.02 * ("SIGNAL" in os.environ and calls >= 12))
        return super().loss(model, samples)
"""
RUN = ["algorithm=all_reduce", "algorithm/optimizer=momentum", "algorithm.learning_rate=0.01", "algorithm.batch_size=5"]
RUN += ["problem=least_squares", "problem._target_=signalling.Signalling", "problem.samples=100", "problem.features=3"]
RUN += ["hardware.num_workers=2", "budget.epochs=12", "budget.observations=40", "tracking=files", "baseline=none"]


def arguments(tmp_path, *more):
    (tmp_path / "signalling.py").write_text(SIGNALLING)
    (tmp_path / "once").touch()
    return ["--config-dir", str(tmp_path), *RUN, f"runs_dir={tmp_path}/runs", *more]


def signalled(tmp_path, name, *more):
    """The status and last words of a run that signals all its processes, as Slurm does, in its 6th or 12th step."""
    environment = {**os.environ, "SIGNAL": name, "GROUP": "1", "ONCE": str(tmp_path / "once"), "COLUMNS": "400"}
    with Python([ROOT / "run.py", *arguments(tmp_path, *more)], env=environment, leads="session") as process:
        said = process.communicate(timeout=PATIENCE_S)[1]
    return process.returncode, said


def assert_ends_as_without_checkpoints(tmp_path, run, hardware):
    whole = tmp_path / "whole"
    assert command(*arguments(tmp_path, hardware, f"hydra.run.dir={whole}")).returncode == 0
    assert (run / "model.safetensors").read_bytes() == (whole / "model.safetensors").read_bytes()
    assert Record(run).summary()["run/status"] == "finished" and not (run / "checkpoints").exists()
    return [[row["train/loss"] for row in Record(each).rows()] for each in (run, whole)]


@pytest.mark.slow(except_for=["hardware=cpu-SIGTERM"])
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
@pytest.mark.parametrize("hardware", ["hardware=sim_ethernet", "hardware=cpu"])
def test_a_signal_saves_first_and_the_run_resumes_in_its_folder(hardware, name, tmp_path):
    run = tmp_path / "run"
    status, said = signalled(tmp_path, name, hardware, "checkpoint.every_s=1000", f"hydra.run.dir={run}")
    assert status == 130 and "after a last checkpoint" in said and said.endswith(f"{typed('run')} resume={run}\n")
    identity, other = Record(run).summary()["run/id"], command(f"resume={run}", "algorithm.optimizer.momentum=0.5")
    assert other.returncode == 1 and "algorithm.optimizer.momentum was 0.9, is 0.5" in other.stderr
    assert command(f"resume={run}", "checkpoint.every_s=2000").returncode == 0
    manifest = Record(run).manifest()
    assert Record(run).summary()["run/id"] == identity and manifest["config"]["checkpoint"]["every_s"] == 2000
    assert manifest["arguments"][-1] == "checkpoint.every_s=2000"
    assert [each.split(" from ")[0] for each in manifest["notices"] if " was " in each] == [
        "checkpoint.every_s was 1000, and is 2000"
    ]
    resumed, whole = assert_ends_as_without_checkpoints(tmp_path, run, hardware)
    assert resumed == whole


@pytest.mark.slow
def test_a_killed_sweep_continues_its_unfinished_job(tmp_path):
    hardware = "hardware=sim_ethernet"
    assert signalled(tmp_path, "SIGKILL", "-m", hardware, "checkpoint.every_epochs=0.2")[0] == -signal.SIGKILL
    done = command("-m", "resume=last", f"runs_dir={tmp_path}/runs")
    (log,) = tmp_path.rglob("log.txt")
    assert done.returncode == 0 and "resuming from epoch 0.4, checkpoint 2" in log.read_text()
    assert_ends_as_without_checkpoints(tmp_path, log.parent, hardware)


@pytest.mark.slow
def test_sigterm_to_one_rank_makes_all_ranks_save(tmp_path):
    run, signals = tmp_path / "run", {"SIGNAL": "SIGTERM", "ONCE": str(tmp_path / "once")}
    chosen = arguments(tmp_path, "hardware=torchrun", "checkpoint.every_s=1000", f"hydra.run.dir={run}")
    port = free_port()
    ranks = together([by_hand(2, port, 0), by_hand(2, port, 1) | signals], *chosen)
    assert [each.returncode for each in ranks] == [130, 130] and "after a last checkpoint" in ranks[0].stderr
    port = free_port()
    assert [each.returncode for each in together([by_hand(2, port, r) for r in (0, 1)], f"resume={run}")] == [0, 0]
    assert_ends_as_without_checkpoints(tmp_path, run, "hardware=cpu")
