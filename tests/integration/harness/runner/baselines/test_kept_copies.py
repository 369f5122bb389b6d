"""A run, a sweep or a tuning gives the same table after it has been copied elsewhere alone, at any target."""

import shutil
from pathlib import Path

import pytest
from commands import command, module
from pandas.testing import assert_frame_equal

import twinclock
from harness.records.baselines import read_baselines
from harness.records.record import Record

SMALL = ["problem=digits_mlp", "problem.hidden_sizes=[16]", "hardware.num_workers=2", "tracking=files"]
SIMULATED = ["hardware=sim_ethernet", "hardware/compute=fixed"]
SINGLE = ["algorithm=local_sgd", "budget.epochs=1", "target.loss=null", "hydra.run.dir=runs/study"]


@pytest.fixture
def home(tmp_path: Path) -> Path:
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


def check_copy(home: Path, study: Path) -> None:
    targets = [None, 2.1, "eval/loss<=2.15"]
    tables = [twinclock.compare(study, target=target).to_dataframe() for target in targets]
    copy = shutil.copytree(study, home.parent / "laptop")
    shutil.rmtree(home)
    for target, table in zip(targets, tables, strict=True):
        assert table.filter(regex="_time_to_target_speedup$").notna().any(axis=1).all()
        assert_frame_equal(twinclock.compare(copy, target=target).to_dataframe(), table, check_exact=True)


@pytest.mark.slow
def test_a_single_run(home: Path) -> None:
    assert command(*SMALL, *SIMULATED, *SINGLE, cwd=home).returncode == 0
    assert read_baselines(home / "runs/study/baselines.json")["runs"].keys() == {"baseline", "alone"}
    check_copy(home, home / "runs/study")


@pytest.mark.slow
def test_a_resumed_run(home: Path) -> None:
    words = [*SMALL, *SIMULATED, *SINGLE, "checkpoint.every_epochs=0.5", "checkpoint.keep=1", "target.loss=2.0"]
    assert command(*words, cwd=home).returncode == 0
    shutil.rmtree(home / "runs/baselines")
    assert command("resume=runs/study", "budget.epochs=2", cwd=home).returncode == 0
    check_copy(home, home / "runs/study")


@pytest.mark.slow
def test_a_sweep_on_both_clocks(home: Path) -> None:
    swept = ["algorithm=local_sgd", "algorithm.learning_rate=0.1,0.3", "hardware=cpu,sim_ethernet", "budget.epochs=2"]
    done = command("-m", *SMALL, *swept, "target.loss=null", "hydra.sweep.dir=runs/study", cwd=home)
    assert done.returncode == 0, done
    for file in home.glob("runs/study/*/baselines.json"):  # a real baseline has the time that the command has measured
        summary = Record(file.parent).summary()
        by_role = read_baselines(file)["runs"]
        baseline = by_role["best" if "speedup/own_baseline_id" in summary else "baseline"]
        assert baseline.summary["time/run_s"] == pytest.approx(summary["speedup/baseline_s"])
    check_copy(home, home / "runs/study")


@pytest.mark.slow
def test_a_tuning(home: Path) -> None:
    done = module("harness.commands.tune", *SMALL, *SIMULATED, "algorithm=all_reduce", "target.loss=1.9", cwd=home)
    assert done.returncode == 0, done
    check_copy(home, next(home.glob("runs/tunings/*")))
