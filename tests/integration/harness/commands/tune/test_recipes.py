"""`twinclock tune --recipe` writes a problem option from which all algorithms get fair defaults."""

import math
import re
import shlex
from pathlib import Path

import pytest
from commands import command, module
from composed import checked
from patience import PATIENCE_S

from algorithms.parts.optimizers.built_in import Adam
from algorithms.parts.optimizers.schedules import Constant
from harness.commands.tune.answer import TunedRows
from harness.commands.tune.arguments import tuned_as_typed
from harness.commands.tune.cases import baselines_of, rows_of
from harness.commands.tune.folder import begin
from harness.commands.tune.recipe_rows import add_recipe_settings
from harness.commands.tune.recipe_schedule import replace_schedule
from harness.commands.tune.recipes import write_recipes
from harness.commands.tune.study import BestRow
from harness.errors import UserError
from harness.runner.advice.tune_command import format_recipe_command, summarize_tuning
from harness.runner.baselines.setups import make_baseline
from harness.runner.build import build_setup
from harness.settings.composing import composed
from harness.terminal import commands
from harness.terminal.console import Terminal
from harness.terminal.speedup import describe_tuning
from harness.tuning.learning_rate import BestRate
from harness.tuning.settings import Tuned
from harness.tuning.trials import BATCH, Result

MODULE = """
import torch

def rows(count, note=""):
    generator = torch.Generator().manual_seed(0)
    inputs = torch.randn(count, 4, generator=generator)
    targets = inputs.sum(1, keepdim=True) + torch.randn(count, 1, generator=generator)
    return torch.utils.data.TensorDataset(inputs, targets)
"""
PROBLEM = """
defaults: [custom, _self_]
model: {_target_: torch.nn.Sequential, _args_: [{_target_: torch.nn.Linear, in_features: 4, out_features: 1}]}
dataset: {_target_: line_rows.rows, count: 4096}
loss: {_target_: torch.nn.MSELoss}
minibatch_size: 64
target_loss: 1.2
"""
MACHINE = ("hardware=sim_ethernet", "tracking=none")
RATES = {64: 1.0, 256: 2.83, 1024: 2.83}  # the usual law gives 4.9 for the last batch, at which 4 fails


@pytest.fixture
def study(tmp_path, monkeypatch):
    (tmp_path / "study" / "problem").mkdir(parents=True)
    (tmp_path / "study" / "line_rows.py").write_text(MODULE)
    (tmp_path / "study" / "problem" / "line.yaml").write_text(PROBLEM)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "study")
    return Path("study")


def plant_contest(study, *settings, steps=lambda batch: 20 * (1 + 320 / batch)):
    """Return the result of a tuning with the default rows and `RATES`, whose baseline has a batch of 256."""
    typed = add_recipe_settings(["problem=line", *MACHINE, *settings], lambda some: rows_of(some, [], study)[0])
    rows, _ = rows_of(typed, [], study)
    winners = []
    for row in [*rows, *baselines_of(rows)]:
        batch = 256 if row.case.is_sequential else row.setup.algorithm.batch_size
        others = ((BATCH, batch),) if row.case.is_sequential else ()
        search = BestRate(RATES[batch], 1.0, Result(), {RATES[batch]: 1.0, round(1.41 * RATES[batch], 1): math.inf})
        tuned = Tuned(others, search, 1.0)
        winners.append(BestRow(row, tuned, tuned.settings, dict.fromkeys(range(3), Result())))
    contest = TunedRows(winners)
    for row in [*contest.rows, contest.sequential]:
        epochs = steps(row.global_batch) * row.global_batch / row.winner.row.setup.problem.num_samples
        row.summaries.update({seed: {"stat/epochs_to_target": epochs, "target/time_s": 1.0} for seed in range(3)})
    return contest


def set_up(study, *overrides):
    return build_setup(composed([*overrides, *MACHINE], study, as_hydra=True))


def test_the_option_extends_the_users_problem_and_gives_runs_the_measured_rates(study, capsys):
    contest = plant_contest(study)
    write_recipes(Terminal(), [contest], study)
    assert "twinclock run --config-dir=study problem=line_recipe algorithm=all_reduce" in capsys.readouterr().out
    assert (study / "problem/line.yaml").read_text() == PROBLEM

    run = set_up(study, "problem=line_recipe", "algorithm=all_reduce", "hardware.num_workers=16")
    assert run.problem.recipe.critical_batch == pytest.approx(320, rel=0.01)  # the fit searches on a grid
    assert (run.algorithm.batch_size, run.algorithm.learning_rate) == (64, 2.83)
    assert run.epochs == pytest.approx(3 * 26.25 * 1024 / 4096, rel=0.02)  # three times the planted steps, rounded
    baseline = make_baseline(run).algorithm
    assert (baseline.batch_size, baseline.learning_rate) == (256, 2.83)
    hogwild = set_up(study, "problem=line_recipe", "algorithm=hogwild", "hardware.num_workers=2").algorithm
    assert (hogwild.batch_size, hogwild.learning_rate) == (256, pytest.approx(2.83 / 2, rel=0.01))

    write_recipes(Terminal(), [contest], study)  # a resumed tuning finds its file
    (study / "problem/line_recipe.yaml").write_text("# edited\n")
    write_recipes(Terminal(), [contest], study)
    assert sorted(path.stem for path in study.glob("problem/*")) == ["line", "line_recipe", "line_recipe_2"]
    assert (study / "problem/line_recipe.yaml").read_text() == "# edited\n"


@pytest.mark.slow
def test_the_option_keeps_what_was_typed_and_the_printed_command_has_the_rest(study, capsys):
    typed = ["algorithm/optimizer=adam", "algorithm.optimizer.beta1=0.5", "algorithm.schedule.warmup_epochs=0.25"]
    typed += ["+problem.dataset.note='1e3: #é'", "target.loss=1.5", "algorithm.max_grad_norm=2", "budget.epochs=50"]
    typed += ["+problem.training_hints={learning_rates:{Adam:0.001}}"]
    write_recipes(Terminal(), [plant_contest(study, *typed)], study)
    (usage,) = re.findall(r"use it +twinclock run --config-dir=study (.*)", capsys.readouterr().out)
    assert shlex.split(usage) == ["problem=line_recipe", "algorithm=all_reduce", *MACHINE, "algorithm.max_grad_norm=2"]

    run = set_up(study, *shlex.split(usage), "hardware.num_workers=2")
    assert isinstance(run.algorithm.optimizer, Adam) and run.algorithm.optimizer.beta1 == 0.5
    assert (run.algorithm.learning_rate, run.algorithm.schedule.warmup_epochs) == (2.83, 0.25)
    assert (run.settings.target.level, run.problem.recipe.exponent) == (1.5, 0.5)
    assert composed(["problem=line_recipe"], study).problem.dataset.note == "1e3: #é"


def write_and_read_usage(study, capsys, *settings):
    write_recipes(Terminal(), [plant_contest(study, *settings)], study)
    (usage,) = re.findall(r"use it +twinclock run --config-dir=study (.*)", capsys.readouterr().out)
    return [word for word in shlex.split(usage) if word not in MACHINE]


@pytest.mark.slow
def test_the_option_of_a_problem_in_a_subfolder_finds_the_files_that_it_extends(study, capsys):
    (study / "problem/toys").mkdir()
    (study / "problem/toys/line.yaml").write_text(PROBLEM)
    run = set_up(study, *write_and_read_usage(study, capsys, "problem=toys/line"), "hardware.num_workers=4")
    assert (run.choices["problem"], run.algorithm.learning_rate) == ("toys/line_recipe", 2.83)


@pytest.mark.slow
def test_the_printed_command_keeps_a_preset_from_replacing_what_was_typed_or_measured(study, capsys):
    recipe = "{_target_: twinclock.Recipe, optimizer: sgd, learning_rate: 9, exponent: 1, critical_batch: 9, epochs: 9}"
    (study / "experiment").mkdir()
    preset = f"# @package _global_\nproblem: {{minibatch_size: 64, target_loss: 9, recipe: {recipe}}}\n"
    (study / "experiment/old.yaml").write_text(preset)
    run = set_up(study, *write_and_read_usage(study, capsys, "experiment=old", "problem.target_loss=1.5"))
    alone = set_up(study, "problem=line_recipe", "algorithm=all_reduce")
    assert run.problem.recipe == alone.problem.recipe
    assert (run.problem.minibatch_size, run.settings.target.level) == (256, 1.5)


@pytest.mark.slow
def test_a_torch_optimizer_keeps_its_options_and_no_text_of_the_environment_is_written(study, capsys, monkeypatch):
    monkeypatch.setenv("LINE_OPTIMIZER", "torch.optim.Adamax")
    monkeypatch.setattr("harness.environment.hidden._variables", {})
    typed = ["algorithm/optimizer=torch", "algorithm.optimizer.name=${oc.env:LINE_OPTIMIZER}"]
    usage = write_and_read_usage(study, capsys, *typed, "+algorithm.optimizer.options.eps=0.01")
    assert "Adamax" not in (study / "problem/line_recipe.yaml").read_text()
    for more in ([], typed[:1]):
        optimizer = set_up(study, *usage, *more).algorithm.optimizer
        assert (optimizer.name, optimizer.options) == ("torch.optim.Adamax", {"eps": 0.01})


@pytest.mark.slow
def test_many_workers_keep_the_two_samples_that_batch_norm_needs(study, capsys):
    layers = "[{_target_:torch.nn.BatchNorm1d,num_features:4},{_target_:torch.nn.Linear,in_features:4,out_features:1}]"
    usage = write_and_read_usage(study, capsys, f"problem.model._args_={layers}")
    assert set_up(study, *usage, "hardware.num_workers=1024").algorithm.batch_size == 2


def test_a_finished_tuning_keeps_its_rows_when_it_is_resumed_for_a_recipe(study):
    begin(Path("runs"), ["--config-dir=study", "problem=line", "algorithm=all_reduce", *MACHINE])
    with pytest.raises(UserError, match="this tuning has only") as refusal:
        tuned_as_typed(["resume=last", "--recipe"])
    assert str(refusal.value).endswith(f"--recipe problem=line {' '.join(MACHINE)}")  # without its temporary runs_dir


def test_the_command_for_a_recipe_names_the_optimizer_of_the_algorithms_file(study):
    (study / "algorithm").mkdir()
    (study / "algorithm/mine.yaml").write_text("defaults: [all_reduce, {override optimizer: adam}]\n")
    run = set_up(study, "problem=line", "algorithm=mine", "algorithm.optimizer.beta1=0.5")
    assert "--recipe algorithm/optimizer=adam problem=line algorithm.optimizer.beta1=" in format_recipe_command(run, [])


def test_steps_that_do_not_follow_the_law_get_a_budget_that_covers_them(study):
    steps = {64: 100, 256: 20, 1024: 60}
    write_recipes(Terminal(), [plant_contest(study, steps=steps.get)], study)
    for batch, count in steps.items():
        run = set_up(study, "problem=line_recipe", "algorithm=all_reduce", "hardware.num_workers=1", f"{BATCH}={batch}")
        assert run.epochs >= 0.95 * 3 * count * batch / 4096  # the budget has two digits


@pytest.mark.slow(except_for=["70-256"])
@pytest.mark.parametrize(("critical", "limit"), [(70, 256), (100, 512)])
def test_many_workers_share_the_largest_global_batch_that_saves_steps(study, capsys, critical, limit):
    write_recipes(Terminal(), [plant_contest(study, steps=lambda batch: 20 * (1 + critical / batch))], study)
    assert f"share a global batch of {limit}" in capsys.readouterr().out
    assert set_up(study, "problem=line_recipe", "algorithm=all_reduce", "hardware.num_workers=8").step_samples == limit


def test_measured_settings_are_not_called_untuned(study):
    write_recipes(Terminal(), [plant_contest(study)], study)
    typed = ["problem=line_recipe", "algorithm=all_reduce", "hardware.num_workers=2"]
    run = set_up(study, *typed)
    assert "recipe has measured" in describe_tuning(summarize_tuning(run))
    unmeasured = set_up(study, *typed, "algorithm/optimizer=adam")
    assert "not tuned" in describe_tuning(summarize_tuning(unmeasured))


@pytest.mark.parametrize("typed", ["algorithm/schedule=cosine algorithm.schedule.final=0.5", "experiment=paper"])
def test_a_schedule_gives_way_to_a_constant_rate_with_its_warmup(study, typed):
    (study / "experiment").mkdir()
    preset = "defaults: [{override /algorithm/schedule: cosine}]\nalgorithm: {schedule: {final: 0.5}}\n"
    (study / "experiment/paper.yaml").write_text(f"# @package _global_\n{preset}")
    settings = ["problem=line", "algorithm=all_reduce", *MACHINE, *typed.split(), "algorithm.schedule.warmup_epochs=2"]

    def make_rows(overrides):
        return rows_of(overrides, [], study)[0]

    (row,) = make_rows(replace_schedule(settings, make_rows(settings)[0], make_rows))
    assert row.setup.algorithm.schedule == Constant(2, 0.1)


@pytest.mark.parametrize(
    ("typed", "reason"),
    [
        ("hardware.num_workers=2,4", "this tuning has only 128 and 256"),
        ("algorithm=gossip hardware.num_workers=4", "this tuning has none"),
        ("algorithm/schedule=cosine algorithm.batch_size=8", "this tuning has only 8"),
    ],
)
def test_a_tuning_that_cannot_give_a_recipe_is_refused_at_once_with_the_command_that_can(study, typed, reason):
    with pytest.raises(UserError, match=reason) as refusal:
        tuned_as_typed(["--recipe", "--config-dir=study", "problem=line", "hardware=sim_ethernet", *typed.split()])
    fix = "twinclock tune --config-dir=study --recipe problem=line hardware=sim_ethernet"
    assert str(refusal.value).endswith(f"use {fix}")
    assert not Path("runs").exists()


def test_a_run_names_the_command_for_a_recipe_unless_a_recipe_would_not_set_its_rate():
    run = ["algorithm=local_sgd", "algorithm.period=2", "algorithm/optimizer=adam", "hardware=sim_ethernet"]
    run += ["problem=digits_mlp", "hardware.num_workers=2", "seed=3"]
    offer = f"{commands.typed('tune')} --recipe algorithm/optimizer=adam hardware=sim_ethernet problem=digits_mlp"
    assert summarize_tuning(checked(*run)[0])["speedup/recipe_command"] == offer
    for other in ("algorithm.learning_rate=0.01", "algorithm/schedule=cosine"):
        assert "speedup/recipe_command" not in summarize_tuning(checked(*run, other)[0])


def test_the_note_on_hogwild_without_a_kernel_names_settings_that_remove_it():
    run = ["algorithm=hogwild", "problem=digits_mlp", "hardware=sim_cpu", "algorithm.batch_size=1"]
    (note,) = (note for note in checked(*run)[1] if "no native kernel" in note)
    mended, notes = checked(*run, *note.rpartition("try ")[2].split())
    assert mended.algorithm.batch_size == mended.problem.minibatch_size
    assert not [note for note in notes if "no native kernel" in note]


@pytest.mark.slow
def test_one_command_measures_a_recipe_with_which_untuned_workers_reach_the_target(study):
    typed = ["--recipe", "--config-dir=study", "problem=line", "problem.minibatch_size=2", *MACHINE, "--seeds=8"]
    typed.append("algorithm/schedule=step_decay")
    done = module("harness.commands.tune", *typed, cwd=Path.cwd(), timeout_s=20 * PATIENCE_S)
    assert done.returncode == 0 and "in place of your schedule" in done.stdout, done
    (usage,) = re.findall(r"use it +twinclock run (.*)", done.stdout)
    outcome = command(*shlex.split(usage), "hardware.num_workers=3", runs_dir=Path("runs"), cwd=Path.cwd())
    assert "reached after" in outcome.stdout and "1 / workers" not in outcome.stdout, outcome
    assert "from the recipe" in outcome.stdout and "not tuned" not in outcome.stdout
