"""A learning rate that nobody gave is searched, by the commands that users type."""

import json
import shutil

import pytest
from commands import command, module
from composed import setup, unchecked

from harness.records.baselines import read_baselines
from harness.runner.baselines.setups import make_baseline
from harness.runner.rates import price, search, trials
from harness.runner.rates.questions import pose_row_question
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress

CODE = """
import torch
from torch import nn


def draw(seed, *shape):
    return torch.randn(*shape, generator=torch.Generator().manual_seed(seed))


def dataset(seed=0):
    inputs = draw(seed, 256, 8)
    return torch.utils.data.TensorDataset(inputs / 4, (inputs @ draw(1, 8, 3) + draw(2, 256, 3)).argmax(1))


def net():
    return nn.Linear(8, 3)
"""
LOGGING_NET = """
class net(nn.Linear):
    def __init__(self):
        super().__init__(8, 3)
        self.steps = 0

    def forward(self, inputs):
        self.steps += self.training
        if self.steps == 12:
            open("/".join(["logs", "steps.txt"]), "a").close()
        return super().forward(inputs)
"""
OPTION = """
defaults: [custom, _self_]
model: {_target_: rated.net}
dataset: {_target_: rated.dataset, seed: 0}
loss: {_target_: torch.nn.CrossEntropyLoss}
"""
CLUSTER = "hardware=sim_ethernet hardware/compute=fixed"
SEARCHED = "trials have chosen "


@pytest.fixture
def study(tmp_path):
    (tmp_path / "study/problem").mkdir(parents=True)
    (tmp_path / "study/rated.py").write_text(CODE)
    (tmp_path / "study/problem/mine.yaml").write_text(OPTION)
    return tmp_path


def train(study, settings, *flags):
    done = command(*flags, "--config-dir=study", "problem=mine", "tracking=files", *settings.split(), cwd=study)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def read(folder):
    return [json.loads((folder / name).read_text()) for name in ("manifest.json", "summary.json")]


def get_rate(folder):
    return read(folder)[0]["config"]["algorithm"]["learning_rate"]


def read_baseline_name(folder):
    return read_baselines(folder / "baselines.json")["runs"]["baseline"].summary["run/name"]


def list_searches(study):
    return [
        json.loads(line)
        for file in study.glob("runs/searches/*/trials.jsonl")
        for line in file.read_text().splitlines()
    ]


def test_a_run_finds_its_rate_and_target_and_other_seeds_and_machines_search_nothing(study):
    printed = train(study, f"algorithm=all_reduce {CLUSTER} hardware.num_workers=4 hydra.run.dir=first")
    manifest, summary = read(study / "first")
    rate = get_rate(study / "first")
    assert printed.count(SEARCHED) == 1 and f"{SEARCHED}algorithm.learning_rate={rate:g} " in printed
    assert rate >= 1  # the inputs are small, so the first guess of 0.1 is far too low
    assert summary["target/reached"] and summary["run/rate_source"] == "search"
    assert summary.keys() >= {"stat/efficiency_ratio", "speedup/time_to_target"}
    assert f"learning_rate={manifest['searched']['baseline_rate']:g}" in read_baseline_name(study / "first")

    searches = list_searches(study)
    other = "hardware=sim_wan hardware/compute=fixed seed=1 budget.until_target=true"
    train(study, f"algorithm=all_reduce {other} hardware.num_workers=4 hydra.run.dir=second")
    assert list_searches(study) == searches
    assert get_rate(study / "second") == rate
    assert read(study / "second")[1]["target/value"] == summary["target/value"]


@pytest.mark.slow
def test_a_twin_that_searches_by_itself_gets_the_rate_of_its_real_run(study):
    row = "algorithm=parameter_server algorithm.batch_size=32"
    train(study, f"{row} hardware=cpu hardware.num_workers=2 baseline=none hydra.run.dir=real")
    shutil.rmtree(study / "runs")
    target = read(study / "real")[1]["target/value"]  # as the printed command of the twin has it
    twin = f"hardware=sim_cpu hardware.num_workers=2 baseline=none target.loss={target} hydra.run.dir=twin"
    train(study, f"{row} {twin}")
    assert read(study / "twin")[0]["pair_id"] == read(study / "real")[0]["pair_id"]


@pytest.mark.slow
def test_an_edit_of_the_model_is_searched_again(study):
    settings = f"algorithm=all_reduce {CLUSTER} hardware.num_workers=2 baseline=none"
    train(study, f"{settings} hydra.run.dir=before")
    (study / "study/rated.py").write_text(CODE.replace("inputs / 4", "inputs * 16"))
    train(study, f"{settings} hydra.run.dir=after")
    assert get_rate(study / "after") < get_rate(study / "before") / 8


@pytest.mark.slow
def test_a_resume_keeps_rates_and_target_without_a_search(study):
    train(study, f"algorithm=gossip {CLUSTER} hardware.num_workers=4 checkpoint.keep=1 hydra.run.dir=run")
    before, summary = read(study / "run")
    shutil.rmtree(study / "runs/searches")
    epochs = 2 * before["config"]["budget"]["epochs"]
    done = command("resume=run", f"budget.epochs={epochs}", cwd=study)
    assert done.returncode == 0, done.stderr
    after, resumed = read(study / "run")
    assert not list_searches(study) and "stays" not in done.stdout + done.stderr
    assert after["config"]["algorithm"] == before["config"]["algorithm"] and not after.get("changes")
    assert (resumed["target/value"], resumed["progress/epoch"]) == (summary["target/value"], epochs)


@pytest.mark.slow
def test_jobs_that_are_added_to_a_sweep_keep_their_rows_rate_and_the_target(study):
    sweep = f"algorithm=all_reduce {CLUSTER} problem.dataset.seed=${{seed}} hydra.sweeper.n_jobs=1"
    train(study, f"{sweep} hardware.num_workers=1 seed=0,1", "-m")
    shutil.rmtree(study / "runs/searches")
    train(study, f"{sweep} hardware.num_workers=1,8 seed=0,1,2 resume=last", "-m")
    jobs = [read(file.parent) for file in study.glob("runs/sweeps/*/*/summary.json")]
    rows = {(manifest["num_workers"], manifest["config"]["algorithm"]["learning_rate"]) for manifest, _ in jobs}
    assert len(jobs) == 6 and len(rows) == 2
    assert all("searched" in manifest for manifest, _ in jobs)
    assert len({summary["target/value"] for _, summary in jobs}) == 1


@pytest.mark.slow
def test_a_default_budget_grows_for_many_workers_and_a_typed_one_stays(study):
    many = f"algorithm=all_reduce {CLUSTER} hardware.num_workers=16 algorithm/schedule=cosine baseline=none"
    train(study, f"{many} hydra.run.dir=default")
    train(study, f"{many} budget.epochs=10 hydra.run.dir=typed")
    manifest, default = read(study / "default")
    assert default["target/reached"] and manifest["config"]["budget"]["epochs"] > 10
    assert read(study / "typed")[1]["progress/epoch"] == 10


@pytest.mark.slow
def test_a_server_lowers_an_unstable_rate_of_the_user_and_its_baseline_keeps_it(study):
    settings = f"algorithm=parameter_server {CLUSTER} hardware.num_workers=8 problem.minibatch_learning_rate=16"
    printed = train(study, f"{settings} hydra.run.dir=run")
    _, summary = read(study / "run")
    assert get_rate(study / "run") < 16 and "stale updates make your rate of 16 unstable" in printed
    assert "learning_rate=16" in read_baseline_name(study / "run") and summary["run/rate_source"] == "user"


@pytest.mark.slow
def test_a_search_whose_trials_crash_is_not_kept(study):
    (study / "study/rated.py").write_text(CODE + LOGGING_NET)
    settings = f"algorithm=all_reduce {CLUSTER} hardware.num_workers=2 baseline=none"
    done = command("--config-dir=study", "problem=mine", "tracking=files", *settings.split(), cwd=study)
    assert done.returncode and "the trials have failed" in done.stdout + done.stderr
    assert not any(trial["error"] for trial in list_searches(study))
    (study / "logs").mkdir()
    train(study, f"{settings} hydra.run.dir=run")
    assert get_rate(study / "run") >= 1 and "target/value" in read(study / "run")[1]


@pytest.mark.slow
def test_separate_runs_whose_searches_took_other_targets_are_ranked_together(study):
    settings = f"algorithm=all_reduce {CLUSTER} hardware.num_workers=2"
    train(study, f"{settings} budget.until_target=true hydra.run.dir=long")
    train(study, f"{settings} algorithm/optimizer=adam budget.epochs=2 hydra.run.dir=short")
    assert read(study / "long")[1]["target/value"] != read(study / "short")[1]["target/value"]
    done = module("harness.commands.compare", "long", "short", "--json=table.json", cwd=study)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("ranking of") == 1
    assert len({row["target"] for row in json.loads((study / "table.json").read_text())}) == 1


@pytest.mark.slow
def test_a_taken_target_stays_if_another_run_has_typed_it(study):
    settings = f"algorithm=all_reduce {CLUSTER} hardware.num_workers=2"
    train(study, f"{settings} hydra.run.dir=taken")
    level = read(study / "taken")[1]["target/value"]
    train(study, f"{settings} target.loss={level} seed=1 hydra.run.dir=typed")
    train(study, f"{settings} budget.epochs=2 hydra.run.dir=other")
    assert read(study / "other")[1]["target/value"] != level
    module("harness.commands.compare", "taken", "typed", "other", "--json=table.json", cwd=study)
    rows = json.loads((study / "table.json").read_text())
    assert sum(row["simulated_runs"] for row in rows if row["target"] == f"train/loss <= {level:g}") == 2


@pytest.mark.slow
def test_a_large_model_without_a_baseline_leaves_no_guess_for_a_later_baseline(study):
    settings = f"algorithm=all_reduce {CLUSTER} hardware.num_workers=2"
    train(study, f"{settings} weights.large_bytes=1 baseline=none")
    train(study, f"{settings} weights.large_bytes=1 hydra.run.dir=large")
    train(study, f"{settings} hydra.run.dir=small")
    manifest, summary = read(study / "large")
    assert manifest["searched"]["baseline_rate"] > 0.5
    assert summary["train/loss"] < 0.7  # twice the rate blows up at the end
    assert read(study / "small")[1]["target/reached"]


@pytest.mark.slow
def test_the_notes_are_those_of_the_budget_that_has_grown(study):
    printed = train(study, f"algorithm=local_sgd {CLUSTER} hardware.num_workers=32 baseline=none hydra.run.dir=run")
    epochs = read(study / "run")[0]["config"]["budget"]["epochs"]
    assert epochs > 10 and f"budget.epochs={epochs:g}" in printed and "budget.epochs=10 " not in printed


@pytest.mark.parametrize("setting", ["problem.label_noise=0.2", "+hardware.deaths.1=0.5", "data.order=permuted"])
def test_a_run_on_the_default_problem_ends_at_its_target_only_if_it_can(setting):
    run = unchecked("algorithm=gossip", "hardware=sim_ethernet", setting, as_typed=True)
    assert run.choices["problem"] == "mnist1d" and not run.settings.budget.until_target


@pytest.mark.parametrize("smaller", ["timed_as=transformer_8b", "problem.minibatch_size=1"])
def test_a_built_in_rate_is_scaled_from_the_batch_that_it_was_measured_for(smaller):
    run = unchecked("problem=mnist1d", "algorithm=fsdp", "hardware=sim_dgx", "hardware.num_workers=16", smaller)
    assert run.algorithm.learning_rate == pytest.approx(0.055 * (1 + 200 / 96) / (1 + 200 / 16), rel=0.01)
    assert make_baseline(run).algorithm.learning_rate < run.algorithm.learning_rate


def test_a_guess_for_an_optimizer_is_not_called_the_problems_rate():
    run = unchecked("problem=digits_mlp", "algorithm=ddp", "algorithm/optimizer=adagrad", "hardware=sim_ethernet")
    assert (run.rate_source, run.needs_rate_trials) == ("guess", False)


@pytest.fixture
def build(study, monkeypatch):
    monkeypatch.syspath_prepend(study / "study")
    monkeypatch.chdir(study)

    def build_setup(settings):
        return setup(f"hydra.searchpath=[file://{study}/study]", "problem=mine", "tracking=none", *settings.split())

    return build_setup


@pytest.mark.parametrize(
    ("settings", "source", "has_trials"),
    [
        ("algorithm=all_reduce", "search", True),
        ("algorithm=hogwild", "search", True),
        ("algorithm=diloco", "search", True),
        ("algorithm=all_reduce problem.minibatch_learning_rate=0.1", "user", False),
        ("algorithm=hogwild problem.minibatch_learning_rate=0.1", "user", True),
        ("algorithm=parameter_server problem.minibatch_learning_rate=0.1", "user", True),
        ("algorithm=parameter_server algorithm.learning_rate=0.1", "user", False),
        ("algorithm=local_sgd algorithm.outer_learning_rate=${algorithm.learning_rate}", "guess", False),
        ("algorithm=ensemble", "guess", False),
        ("algorithm=diloco problem.minibatch_learning_rate=0.05", "search", True),
        ("algorithm=diloco problem.minibatch_learning_rate=0.001", "user", False),
    ],
)
def test_only_a_rate_that_nobody_gave_is_searched(build, settings, source, has_trials):
    run = build(f"{settings} hardware=sim_cpu hardware.num_workers=2")
    assert (run.rate_source, run.needs_rate_trials) == (source, has_trials)


@pytest.mark.parametrize("algorithm", ["hogwild", "sgd", "sgld"])
def test_an_algorithm_without_a_native_kernel_takes_minibatches(build, algorithm):
    assert build(f"algorithm={algorithm} hardware=sim_cpu").algorithm.batch_size == 32


def test_a_baseline_has_the_optimizer_of_its_run(build):
    run = build(f"algorithm=diloco {CLUSTER}")
    assert make_baseline(run).algorithm.optimizer == run.algorithm.optimizer


@pytest.mark.parametrize(
    ("settings", "is_open"),
    [
        ("algorithm=ddp", True),
        ("algorithm=hogwild", True),
        ("algorithm=ddp algorithm.batch_size=32", False),
        ("algorithm=hogwild problem.minibatch_size=32", False),
        ("algorithm=ddp algorithm.learning_rate=0.1", False),
        ("algorithm=ddp budget.steps=100", False),
    ],
)
def test_only_a_batch_that_nobody_gave_is_searched(build, settings, is_open):
    assert ("algorithm.batch_size" in build(f"{settings} hardware=sim_cpu").open_settings) == is_open


@pytest.mark.parametrize(
    ("settings", "kinship"),
    [
        *((f"algorithm={name}", "equal") for name in ("ddp", "all_reduce", "zero1", "fsdp")),
        ("algorithm=local_sgd", "similar"),
        ("algorithm=all_reduce algorithm/compression=top_k", "similar"),
        ("algorithm=all_reduce algorithm/combining=median", "similar"),
        ("algorithm=all_reduce algorithm.linear_scaling=true", "similar"),
        ("algorithm=all_reduce data=by_label", "similar"),
    ],
)
def test_only_a_run_that_computes_what_one_worker_does_takes_the_rate_of_its_rung(build, settings, kinship):
    run = build(f"{settings} hardware=sim_ethernet hardware.num_workers=3")
    assert pose_row_question(run, make_baseline(run), "", "").kinship == kinship


def test_a_rate_that_no_machine_can_try_is_not_called_searched(build, monkeypatch):
    monkeypatch.setattr(trials, "_list_machines", lambda setup: [])  # as for a large model under torchrun
    run = build(f"algorithm=all_reduce {CLUSTER} hardware.num_workers=2 weights.large_bytes=1")
    with pytest.raises(trials.NoMachine, match="torchrun"):
        search.try_briefly(search.open_trials(run, Progress(Terminal()), 1), run)


@pytest.mark.slow(except_for=["slow"])
@pytest.mark.parametrize("kind", ["large", "slow"])
def test_a_large_or_slow_model_gets_only_a_few_short_trials(build, monkeypatch, kind):
    lengths = []
    run_trial = trials.run_trial

    def count_trial(setup, trial, watch):
        lengths.append(trial.stop_epochs)
        return run_trial(setup, trial, watch)

    monkeypatch.setattr(trials, "run_trial", count_trial)
    if kind == "slow":
        monkeypatch.setattr(price, "SLOW_CPU_FLOPS", 1e5)  # the budget has 4e5
    large = "weights.large_bytes=1" if kind == "large" else ""
    run = build(f"algorithm=all_reduce {CLUSTER} hardware.num_workers=2 algorithm/schedule=cosine {large}")
    assert price.is_slow(run, run.epochs)
    rates = search.try_briefly(search.open_trials(run, Progress(Terminal()), 1), run)
    assert rates.is_brief and rates.rate >= 0.5
    assert len(lengths) <= 2 * search.BRIEF_TRIALS and max(lengths) <= run.epochs / 4
