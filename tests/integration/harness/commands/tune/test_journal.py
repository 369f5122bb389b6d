"""A resumed tuning keeps its target, its winners and its problem, whichever defaults and searches have changed."""

import json
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from commands import module

from harness.commands.tune import pool
from harness.commands.tune.cases import Case
from harness.commands.tune.executing import run_case
from harness.commands.tune.folder import begin
from harness.commands.tune.journal import TRIALS, Journal
from harness.compare.reading.runs import read_runs
from harness.tuning.trials import RATE, Result, Trial

TRIAL = Trial(Case(("algorithm=ddp",), None), ((RATE, 0.5),), seed=3, stop_epochs=2.0)


@pytest.mark.parametrize(
    ("result", "answered"),
    [
        (Result(epochs=1.0, left=0.0, spent_epochs=1.5), [1.0, 4.0]),
        (Result(epochs=1.9, left=0.0, spent_epochs=2.0, is_cut_short=True), [1.0]),
        (Result(left=0.5, spent_epochs=2.0), [1.0]),
        (Result(curve=((0.0, 2.0), (2.0, 1.0))), []),
    ],
)
def test_a_trial_answers_one_with_another_length_that_would_add_nothing(tmp_path, result, answered):
    Journal(tmp_path).add(TRIAL, result)
    journal = Journal(tmp_path)
    assert [epochs for epochs in (1.0, 4.0) if journal.get(replace(TRIAL, stop_epochs=epochs))] == answered


def test_the_finished_jobs_of_an_interrupted_launcher_run_once_and_are_no_runs(tmp_path, monkeypatch):
    seeds = []

    def run_case(trial):
        seeds.append(trial.seed)
        if len(seeds) == 2:
            raise KeyboardInterrupt
        return Result(epochs=trial.seed)

    monkeypatch.setattr(pool, "run_case", run_case)
    trials = [replace(TRIAL, seed=seed) for seed in (1, 2)]
    launch = partial(pool.launcher, ["hydra/launcher=basic", "hydra.job.chdir=false"], tmp_path / "jobs")
    with pytest.raises(KeyboardInterrupt):
        list(launch()(trials))
    assert [result.epochs for _, result in launch()(trials)] == [1, 2] and seeds == [1, 2, 2]
    (tmp_path / "arguments.json").write_text("{}")
    assert [skipped.directory for skipped in read_runs([tmp_path])[1]] == [Path(tmp_path)]


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize("target", ["1.5", "null"])
def test_a_tuning_with_other_defaults_and_searches_resumes_without_a_new_trial(tmp_path, target):
    defaults = ["problem=digits_mlp", "problem.minibatch_learning_rate=0.004", "problem.minibatch_size=24"]
    typed = ["algorithm=all_reduce", "hardware=sim_ethernet", "hardware/compute=fixed", "hardware.num_workers=1,2"]
    typed += ["problem.hidden_sizes=[8]", f"target.loss={target}", "budget.epochs=2", "tracking=files"]
    tune = partial(module, "harness.commands.tune", "--seeds", "1", "--jobs", "1", cwd=tmp_path)
    first = tune(*typed, *defaults)
    assert first.returncode == 0, first.stderr
    (folder,) = tmp_path.glob("runs/tunings/*")
    entries = [json.loads(line) for line in (folder / TRIALS).read_text().splitlines()]
    for entry in entries:
        entry["case"]["overrides"] = [word for word in entry["case"]["overrides"] if word not in defaults]
        if not (entry["case"]["folder"] or entry["kind"] == "timing"):  # no search asks for these trials
            entry["seed"] += 7
    (folder / TRIALS).write_text("".join(json.dumps(entry) + "\n" for entry in entries))
    beginning = json.loads((folder / "arguments.json").read_text())
    beginning["arguments"] = [word for word in beginning["arguments"] if word not in defaults]
    (folder / "arguments.json").write_text(json.dumps(beginning | {"default_problems": {"all_reduce": "digits_mlp"}}))
    trials = (folder / TRIALS).read_text()
    done = tune("resume=last")
    assert done.returncode == 0, done.stderr
    assert (folder / TRIALS).read_text() == trials and "problem=digits_mlp" in done.stdout
    assert first.stdout.split("ranking of")[1].splitlines()[:3] == done.stdout.split("ranking of")[1].splitlines()[:3]


def test_an_earlier_tuning_resumes_with_equal_weights_under_local_steps(tmp_path):
    overrides = ["problem=digits_mlp", "algorithm=local_sgd", "algorithm.learning_rate=0.1", "data=dirichlet"]
    overrides += ["data.alpha=0.1", "hardware=sim_ethernet", "hardware.num_workers=2", "budget.epochs=0.25"]
    folder = begin(tmp_path, overrides)

    def train(*typed):
        trial = Trial(Case((*overrides, *typed), None), (), 0, 0.25, kind="curve")
        return run_case(Journal(folder).keep_definition(trial)).curve[-1]

    by_size = train()
    equal = train("data.weights=equal")
    arguments = json.loads((folder / "arguments.json").read_text())
    del arguments["weighs_replicas"]
    (folder / "arguments.json").write_text(json.dumps(arguments))
    assert train() == equal != by_size
