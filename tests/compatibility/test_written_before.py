"""Algorithms, a problem and a cluster that were written for an earlier version of this project run unchanged."""

import json
from pathlib import Path

from commands import command

STUDY = Path(__file__).with_name("written_before")
HERE = ["--config-dir", str(STUDY), "hardware=two_rooms", "tracking=files", "budget.observations=4"]


def summary(runs_dir, *arguments):
    """The summary of a run that succeeds, and what it printed."""
    outcome = command(*HERE, *arguments, runs_dir=runs_dir)
    assert outcome.returncode == 0, outcome.stderr
    (found,) = (path for path in runs_dir.rglob("summary.json") if "baselines" not in path.parts)
    return json.loads(found.read_text()), outcome.stdout + outcome.stderr


def test_a_users_own_algorithm_and_problem_of_an_earlier_version_run(tmp_path):
    found, _ = summary(tmp_path, "algorithm=my_local_sgd", "problem=mean", "budget.epochs=40", "algorithm.period=2")
    assert found["target/reached"] and found["run/num_workers"] == 4


def test_deprecated_hooks_are_called(tmp_path):
    chosen = ["algorithm=in_groups", "problem=mean", "budget.epochs=2", "baseline=none", "algorithm.unused=3"]
    found, said = summary(tmp_path, *chosen)
    assert found["own/groups"] == 2 and "4 workers for 2 epochs" in said
    assert found["progress/update"] == 3  # of 4 samples in each of 2 groups: 24 in all
    assert "algorithm.unused=3 has no effect with algorithm=in_groups" in said


def test_deprecated_hooks_can_refuse_a_run():
    few = command(*HERE, "algorithm=in_groups", "problem=mean", "problem.numbers=[1,2]")
    assert few.returncode == 1 and "cannot do problem=mean: it wants ten samples: use problem=" in few.stderr
    odd = command(*HERE, "algorithm=in_groups", "problem=mean", "algorithm.group_size=3")
    assert odd.returncode == 1 and "algorithm.group_size must divide hardware.num_workers=4, got 3" in odd.stderr


def test_deprecated_hooks_work_in_subclasses_of_built_in_algorithms(tmp_path):
    chosen = ["algorithm=noted_all_reduce", "problem=mean", "algorithm.accumulate=5", "baseline=none"]
    found, said = summary(tmp_path, *chosen, "algorithm.learning_rate=4", "budget.epochs=10")
    assert "averages 4 gradients" in said and "algorithm.accumulate=5 is more than" in said
    assert "try patience, or algorithm.learning_rate=1" in found["run/warning"]


def test_deprecated_attributes_take_effect(tmp_path):
    found, _ = summary(tmp_path, "algorithm=silent", "problem=mean")
    assert found["own/rank_max"] == 3 and "train/loss" not in found
