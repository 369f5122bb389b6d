"""The direction of a search by Optuna, and its end if no trial has a value."""

import json
import re
from pathlib import Path

import pytest
from commands import command
from omegaconf import OmegaConf

from harness.commands.run.hydra_main import for_hydra
from harness.errors import UserError

SEARCH = ["hydra/sweeper=optuna", "hydra/sweeper/sampler=grid", "hydra.sweeper.n_jobs=1", "hydra.sweep.dir=out"]
QUICK = ["problem=digits_mlp", "algorithm=sgd", "hardware=sim_cpu", "tracking=files", "baseline=none", "budget.steps=5"]
RATES = "algorithm.learning_rate=0.001,0.5"
RESULTS = Path("out/optimization_results.yaml")


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("harness.commands.run.callbacks.Report.arguments", ())


@pytest.mark.parametrize(
    ("words", "needed"),
    [
        ("objective=eval/accuracy", "maximize"),
        ("objective=speedup/throughput hydra.sweeper.direction=minimize", "maximize"),
        ("objective=perf/samples_per_s hydra.sweeper.direction=[minimize]", "maximize"),
        ("experiment=mnist1d objective=eval/score target.metric=eval/score target.mode=max", "maximize"),
        ("objective=eval/loss hydra.sweeper.direction=maximize", "minimize"),
    ],
)
def test_a_direction_that_contradicts_the_objective_is_refused(words, needed):
    with pytest.raises(UserError, match=rf"objective=\S+: use hydra.sweeper.direction={needed}$"):
        for_hydra(["-m", *SEARCH, *words.split()])
    assert for_hydra(["-m", *SEARCH, *words.split(), f"hydra.sweeper.direction={needed}"])


@pytest.mark.parametrize(
    "words",
    [
        "objective=eval/score hydra.sweeper.direction=minimize",
        "objective=eval/score hydra.sweeper.direction=maximize",
        "experiment=mnist1d objective=eval/recall_gap target.metric=eval/recall_gap target.mode=min",
        "experiment=mnist1d objective=eval/precision target.metric=eval/precision target.mode=min",
    ],
)
def test_the_user_decides_the_direction_of_other_metrics(words):
    assert words.split()[0] in for_hydra(["-m", *SEARCH, *words.split()])


@pytest.mark.parametrize("words", ["objective=eval/f1", "experiment=mnist1d objective=eval/dice seed=0,1"])
def test_a_users_metric_is_not_minimised_by_default(words):
    with pytest.raises(UserError, match=r"objective=eval/\w+ .* hydra.sweeper.direction=maximize"):
        for_hydra(["-m", *SEARCH, *words.split()])


def test_a_users_file_may_give_the_direction():
    Path("study/experiment").mkdir(parents=True)
    Path("study/experiment/mine.yaml").write_text("# @package _global_\nhydra: {sweeper: {direction: minimize}}\n")
    assert for_hydra(["-m", "--config-dir", "study", *SEARCH, "experiment=mine", "objective=eval/gap", "seed=0,1"])


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("launcher", ["basic", "submitit_slurm"])
def test_a_trial_refuses_to_maximise_the_default_objective_before_it_trains(launcher):
    done = command("-m", *SEARCH, *QUICK, RATES, "hydra.sweeper.direction=maximize", f"hydra/launcher={launcher}")
    assert done.returncode == 1 and "error: hydra.sweeper.direction=" in done.stderr
    assert not RESULTS.exists() and not list(Path("out").glob("*/summary.json"))


@pytest.mark.slow
def test_the_best_trial_has_the_highest_accuracy():
    done = command("-m", *SEARCH, *QUICK, RATES, "objective=eval/accuracy", "hydra.sweeper.direction=maximize")
    assert done.returncode == 0, done.stderr
    low, high = sorted(json.loads(file.read_text())["eval/accuracy"] for file in Path("out").glob("*/summary.json"))
    assert low < high == OmegaConf.load(RESULTS).best_value


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("seed=0", "no trial has reached the target.*budget.steps=20"),
        ("objective=speedup/time_to_target hydra.sweeper.direction=maximize", "no trial has reached the target"),
        ("algorithm.batch_size=-1", "every trial has failed"),
    ],
)
def test_a_search_without_a_value_names_no_best_trial(words, said):
    done = command("-m", *SEARCH, *QUICK, RATES, *words.split())
    assert done.returncode == 1 and re.search(f"error: {said}", done.stderr), done.stderr
    assert not RESULTS.exists()
