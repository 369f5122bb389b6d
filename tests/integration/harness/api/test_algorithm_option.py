"""An algorithm that a notebook's cell defines runs as one in a file does."""

import os
import re
import subprocess
import sys
from dataclasses import dataclass, field

import pytest
import torch
import torch.distributed as dist
from commands import ROOT
from extras import needs
from patience import PATIENCE_S

import twinclock
from algorithms.local_sgd import LocalSGD
from harness.api import forking
from harness.api.running import add_algorithm
from harness.settings.build import build
from harness.settings.composing import composed

SMALL = ("problem=digits_mlp", "hardware.num_workers=2", "budget.epochs=1", "baseline=none", "tracking=files")
SIMULATED = (*SMALL, "hardware=sim_ethernet")


def define_local_sgd(scale=1):
    @dataclass(frozen=True)
    class Mine(twinclock.Algorithm):
        synchronous = decentralised = True
        period: twinclock.Count = 4

        def train(self, worker, problem):
            model = problem.build_model(worker.device, worker.seed)
            weights, gradient = twinclock.flatten_(model)
            for step, batch in enumerate(worker.batches(problem, self.batch_size), start=1):
                gradient.zero_()
                problem.loss(model, batch).backward()
                weights.sub_(gradient, alpha=scale * self.learning_rate)
                if step % self.period == 0:
                    dist.all_reduce(weights.div_(worker.num_workers))
                worker.observe(weights, samples=len(batch))

    return Mine


@pytest.fixture
def compose_algorithm(tmp_path, monkeypatch):
    """Return a function that gives the `algorithm` section of a call."""
    monkeypatch.setattr(sys, "path", [*sys.path])

    def compose(algorithm, *settings, config_dir=None):
        *overrides, flag = add_algorithm(["problem=digits_mlp", *settings], algorithm, config_dir, str(tmp_path))
        return composed(overrides, tmp_path / flag.partition("=")[2]).algorithm

    return compose


def test_a_class_gets_the_problems_defaults_and_an_instance_keeps_its_values(compose_algorithm):
    mine = define_local_sgd()
    usual = composed(["problem=digits_mlp"]).problem
    of_class = compose_algorithm(mine, "algorithm.period=2")
    assert (of_class.learning_rate, of_class.period) == (usual.minibatch_learning_rate, 2)
    of_instance = compose_algorithm(mine(learning_rate=0.5, batch_size=7))
    assert (of_instance.learning_rate, of_instance.batch_size, of_instance.period) == (0.5, 7, 4)


def test_parts_can_be_chosen_and_a_subclass_has_the_values_of_its_built_in_base(compose_algorithm):
    @dataclass(frozen=True)
    class Outer(twinclock.OuterAlgorithm):
        synchronous = True
        optimizer: twinclock.Optimizer
        outer: twinclock.Optimizer

        def train(self, worker, problem): ...

    class Derived(LocalSGD):
        pass

    outer = compose_algorithm(Outer, "algorithm/optimizer=adam")
    assert (
        outer.optimizer._target_.endswith("Adam") and type(build(outer.outer, "algorithm.outer")).__name__ == "PlainSGD"
    )
    built_in = composed(["problem=digits_mlp", "algorithm=local_sgd"]).algorithm
    assert {**compose_algorithm(Derived), "_target_": ""} == {**built_in, "_target_": ""}


def test_the_users_own_options_stay_available(compose_algorithm, tmp_path):
    (tmp_path / "algorithm/optimizer").mkdir(parents=True)
    (tmp_path / "algorithm/optimizer/heavy.yaml").write_text("{_target_: torch.optim.SGD, momentum: 0.99}")

    class Derived(LocalSGD):
        pass

    assert compose_algorithm(Derived, "algorithm/optimizer=heavy", config_dir=tmp_path).optimizer.momentum == 0.99


def test_mistakes_are_named_before_a_process_starts(compose_algorithm):
    class Empty(twinclock.Algorithm):
        pass

    @dataclass(frozen=True)
    class WithTensor(define_local_sgd()):
        mask: torch.Tensor = field(default_factory=lambda: torch.ones(2))

    for algorithm, words in (("ddp", '"algorithm=NAME"'), (Empty, "train and synchronous"), (WithTensor, ".mask must")):
        with pytest.raises(twinclock.UserError, match=re.escape(words)):
            twinclock.run("tracking=none", algorithm=algorithm)
    with pytest.warns(UserWarning, match="algorithm=Mine has no effect"):
        assert compose_algorithm(define_local_sgd(), "algorithm=ddp")._target_ == "algorithms.ddp.DDP"


@pytest.mark.slow
def test_it_trains_as_the_built_in_one_on_both_clocks_and_an_edit_takes_effect(tmp_path, monkeypatch, request):
    request.addfinalizer(forking.stop)
    monkeypatch.chdir(tmp_path)
    mine = define_local_sgd()
    sweep = twinclock.sweep("algorithm=Mine,local_sgd", "algorithm.period=5", *SIMULATED, algorithm=mine, quiet=True)
    real = twinclock.run(*SMALL, "hardware=cpu", "algorithm.period=5", algorithm=mine, quiet=True)
    loss = real.summary["train/loss"]
    assert sweep.runs["train/loss"].tolist() == pytest.approx([loss, loss], rel=1e-5)  # float32 rounding
    edited = twinclock.run(*SIMULATED, "algorithm.period=5", algorithm=define_local_sgd(scale=2), quiet=True)
    assert edited.summary["train/loss"] < 0.9 * loss
    assert "code_version=2" in str(twinclock.compare("runs"))
    assert 'the same arguments and "hardware=sim_here"' in str(real)
    assert (
        "hardware=sim_here" in real.summary["run/twin_command"] and "same arg" not in real.summary["run/twin_command"]
    )


CELLS = [
    """
import torch, twinclock
from algorithms.all_reduce import AllReduce
class Mine(AllReduce):
    pass
torch.manual_seed(0)
points = torch.randn(512, 8)
objects = dict(model=torch.nn.Linear(8, 2), dataset=torch.utils.data.TensorDataset(points, (points.sum(1) > 0).long()))
settings = "hardware=sim_ethernet hardware.num_workers=2 problem.target_loss=0.3 algorithm.learning_rate=0.2".split()
(result := twinclock.run(*settings, "budget.epochs=6", "tracking=files", algorithm=Mine, **objects))
""",
    "result",
    "twinclock.compare(result)",
]


@pytest.mark.slow
@needs("nbclient")
def test_a_cell_shows_a_summary_once_and_no_shell_command(tmp_path):
    kernel = {"PYTHONPATH": str(ROOT), "JUPYTER_RUNTIME_DIR": str(tmp_path), "IPYTHONDIR": str(tmp_path)}
    code = f"""
import nbclient
from nbformat.v4 import new_code_cell, new_notebook
for cell in nbclient.execute(new_notebook(cells=[*map(new_code_cell, {CELLS!r})]), timeout={int(PATIENCE_S)}).cells:
    print(*(output.get("text", "") for output in cell.outputs), "END OF CELL", sep="")
"""
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=tmp_path, env=os.environ | kernel, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    outputs = done.stdout.split("END OF CELL")[:3]
    assert [output.count("\n  speedup  ") for output in outputs] == [1, 1, 0]
    for output in outputs:
        assert "twinclock.tune with the same arguments, but without budget.epochs" in output
        assert not re.search("twinclock (run|tune|show)|harness.api|runs/objects", output)


@pytest.mark.slow
def test_a_run_resumes_after_its_project_has_moved_twice(tmp_path, monkeypatch):
    project = tmp_path / "first"
    (project / "study/problem").mkdir(parents=True)
    (project / "study/problem/mine.yaml").write_text("defaults: [digits_mlp, _self_]\nminibatch_size: 256\n")
    monkeypatch.chdir(project)
    settings = (
        *SIMULATED[1:],
        "problem=mine",
        "checkpoint.every_epochs=1",
        "checkpoint.keep=1",
        "hydra.run.dir=runs/one",
    )
    twinclock.run(*settings, algorithm=LocalSGD, config_dir="study", quiet=True)
    for epochs, name in [(2, "second"), (3, "third")]:
        project = project.rename(tmp_path / name)
        monkeypatch.chdir(project)
        result = twinclock.run("resume=runs/one", f"budget.epochs={epochs}", quiet=True)
        assert result.summary["progress/epoch"] == pytest.approx(epochs, abs=0.5)  # the last batch ends a little later
