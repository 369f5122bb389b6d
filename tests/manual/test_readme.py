"""The README and the pages for look-up have commands that run."""

import json
import re
import shlex

import pytest
from commands import command
from pages import arguments, page, shown, write_study

from experiments.manual.examples import examples

README = page("README.md")
SELDOM = "budget.observations=4"  # to evaluate a model takes longer than to train it
LITTLE = [SELDOM, "budget.epochs=0.2", "tracking=files", "baseline=none"]  # other tests have a baseline


def test_make_run_prints_a_speedup(tmp_path):
    example = examples(README)[0]
    assert example.commands.startswith("make run")
    ((_, *settings),) = example.arguments(tmp_path)
    brief = ["hardware.num_workers=2", "budget.epochs=0.1", "target.loss=null", "budget.until_target=false", SELDOM]
    outcome = command(*settings, *brief, runs_dir=tmp_path, as_typed=True)
    assert outcome.returncode == 0, outcome.stderr
    assert example.excerpt(outcome.stdout).splitlines()[1].startswith("  speedup"), outcome.stdout


NOT_HERE = (  # these need files, a certain processor or many minutes
    "my_study|my_cluster|experiment=scaling|finetune|calibrated|download|hardware.pin_policy|transformer_70b"
)
SELDOM_RUN = "-m |transformer_"  # other tests do the like


def executed(line):
    return pytest.param(line, marks=pytest.mark.slow if re.search(SELDOM_RUN, line) else ())


COMMANDS = shown("README.md", "docs/reference/options.md", "docs/guides/clusters.md", "docs/guides/hogwild.md")


@pytest.mark.slow
@pytest.mark.parametrize("line", [executed(line) for line in COMMANDS if not re.search(NOT_HERE, line)])
def test_commands_run(tmp_path, line):
    outcome = command(*shlex.split(line), *([] if "--help" in line else LITTLE), runs_dir=tmp_path, as_typed=True)
    assert outcome.returncode == 0, outcome.stderr


@pytest.mark.slow
def test_the_readmes_own_model_gains_from_more_hosts(tmp_path):
    write_study("README.md", tmp_path)
    (line,) = [line for line in shown("README.md") if "my_study" in line]
    outcome = command(*arguments(line, tmp_path), runs_dir=tmp_path / "runs", as_typed=True, timeout_s=900)
    assert outcome.returncode == 0, outcome.stderr
    assert re.search(r"conclusion .* on 4 workers with the optimizer adamw: it is [23]", outcome.stdout), outcome.stdout


@pytest.mark.slow
def test_the_guides_own_algorithm_is_local_sgd(tmp_path):
    write_study("docs/guides/algorithms.md", tmp_path)
    line = shown("docs/guides/algorithms.md")[0].replace("algorithm=my_local_sgd", "algorithm=my_local_sgd,local_sgd")
    same = ["algorithm.learning_rate=0.1", "algorithm.batch_size=96", "problem.dtype=float64", "problem.samples=8000"]
    brief = ["budget.steps=16", "budget.observations=1", "tracking=files", "baseline=none"]
    outcome = command("-m", *arguments(line, tmp_path), *same, *brief, runs_dir=tmp_path / "runs")
    assert outcome.returncode == 0, outcome.stderr
    mine, built_in = (json.loads(path.read_text()) for path in tmp_path.glob("runs/sweeps/*/*/summary.json"))
    assert mine["train/loss"] == pytest.approx(built_in["train/loss"], rel=1e-12)


def test_is_short():
    assert len(README.splitlines()) <= 120
