"""The first answer is fair to one worker, and a search changes nothing but the settings that it reports."""

import json

import pytest
import torch
from commands import command, module
from safetensors.torch import load_file

pytestmark = pytest.mark.slow(all_cases=True)

CODE = """
import os
import torch
from torch import nn
from torch.utils.data import Dataset, TensorDataset


def points(seed=0, size=1024, noise=0.0):
    generator = torch.Generator().manual_seed(seed)
    inputs = torch.randn(size, 16, generator=generator)
    scores = 2 * inputs[:, :4] + inputs[:, 4:8].abs() + noise * torch.randn(size, 4, generator=generator)
    return TensorDataset(inputs * float(os.environ.get("SC" + "ALE", 1)), scores.argmax(1))


def net(width=32):
    return nn.Sequential(nn.Linear(16, width), nn.ReLU(), nn.Linear(width, width), nn.ReLU(), nn.Linear(width, 4))


def prices():
    inputs = 100 * torch.randn(1024, 8, generator=torch.Generator().manual_seed(0))
    return TensorDataset(inputs, inputs[:, :3].sum(1, keepdim=True))


class Curriculum(Dataset):
    def __init__(self):
        self.samples = points(size=256)
        self.served = 0

    def __len__(self):
        return 256

    def __getitem__(self, index):
        self.served += 1
        inputs, label = self.samples[index]
        return inputs + self.served / 20_000 * torch.ones(16), label


class Deaf(nn.Linear):
    def forward(self, inputs):
        return 0 * super().forward(inputs)
"""
OPTION = """
defaults: [custom, _self_]
model: {_target_: answered.net}
dataset: {_target_: answered.points}
loss: {_target_: torch.nn.CrossEntropyLoss}
"""
COMMON = "--config-dir=study problem=mine hardware=sim_ethernet tracking=files"


@pytest.fixture
def study(tmp_path):
    (tmp_path / "study/problem").mkdir(parents=True)
    (tmp_path / "study/answered.py").write_text(CODE)
    (tmp_path / "study/problem/mine.yaml").write_text(OPTION)
    return tmp_path


def train(study, settings, *flags, **options):
    done = command(*flags, *COMMON.split(), *settings.split(), cwd=study, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


def read(folder, name="summary"):
    return json.loads((folder / f"{name}.json").read_text())


def list_trials(study):
    lines = [line for file in study.glob("runs/searches/*/trials.jsonl") for line in file.read_text().splitlines()]
    return list(map(json.loads, lines))


def test_the_baseline_takes_a_larger_batch_and_synchronous_rows_run_no_trial(study):
    printed = train(study, "algorithm=ddp hardware.num_workers=4 hydra.run.dir=ddp")
    searched = read(study / "ddp", "manifest")["searched"]
    summary = read(study / "ddp")
    assert printed.index("the answer will take about") < printed.index("trials have chosen")
    assert searched["baseline_batch_size"] > 32 and summary["run/batch_source"] == "search"
    assert f"batch_size={searched['baseline_batch_size']}" in summary["speedup/baseline_name"]
    assert summary["progress/epoch"] < 2 * summary["stat/epochs_to_target"]  # nobody has typed a budget

    trials = list_trials(study)
    train(study, "algorithm=zero1 hardware.num_workers=4 hydra.run.dir=zero1")
    assert list_trials(study) == trials and read(study / "zero1", "manifest")["searched"] == searched


def test_the_baseline_takes_a_larger_batch_even_if_the_target_is_out_of_reach(study):
    unreachable = "+problem.dataset.noise=2 +problem.model.width=8 target.loss=0.01"
    train(study, f"algorithm=local_sgd hardware.num_workers=4 {unreachable} hydra.run.dir=out")
    summary = read(study / "out")
    assert not summary["target/reached"] and "speedup/time_to_common_value" in summary
    searched = read(study / "out", "manifest")["searched"]
    assert searched["baseline_batch_size"] >= searched["batch_size"] > 32


def test_a_given_batch_holds_for_the_baseline_and_the_conclusion_says_so(study):
    printed = train(study, "algorithm=ddp algorithm.batch_size=16 hardware.num_workers=2,4 hydra.sweep.dir=out", "-m")
    assert "one worker at your batch size" in printed
    assert all(
        "batch_size=16" in read(file.parent)["speedup/baseline_name"] for file in study.glob("out/*/summary.json")
    )


def test_a_taken_target_is_a_test_loss_before_it_turns_and_a_resume_keeps_it(study):
    noisy = "+problem.dataset.noise=1.5 +problem.model.width=128 algorithm/optimizer=adamw"
    tested = "problem.test_dataset={_target_:answered.points,seed:1,noise:1.5}"
    train(study, f"algorithm=ddp hardware.num_workers=4 {noisy} {tested} checkpoint.keep=1 hydra.run.dir=out")
    summary = read(study / "out")
    losses = [json.loads(line)["eval/loss"] for line in (study / "out/history.jsonl").read_text().splitlines()]
    assert summary["target/metric"] == "eval/loss" and summary["target/reached"]
    assert summary["eval/loss"] < (losses[0] + min(losses)) / 2

    assert command("resume=out", "budget.epochs=12", cwd=study).returncode == 0
    resumed = read(study / "out")
    assert resumed["progress/epoch"] == 12
    assert (resumed["target/metric"], resumed["target/value"]) == ("eval/loss", summary["target/value"])


@pytest.mark.parametrize(("key", "values"), [("algorithm/optimizer", ["sgd", "adamw"]), ("seed", ["1", "2"])])
def test_the_order_of_a_sweeps_jobs_does_not_decide_its_target(study, key, values):
    levels = set()
    for name, ordered in (("first", values), ("second", values[::-1])):
        places = f"hydra.sweep.dir={name} runs_dir={name}_runs hydra.sweeper.n_jobs=1"
        row = "algorithm=ddp algorithm.batch_size=32 hardware.num_workers=1 baseline=none"
        train(study, f"{row} +problem.dataset.noise=${{seed}} {key}={','.join(ordered)} {places}", "-m")
        levels |= {read(file.parent)["target/value"] for file in study.glob(f"{name}/*/summary.json")}
    assert len(levels) == 1


def test_a_budget_of_two_steps_searches_nothing(study):
    printed = train(study, "algorithm=ddp hardware.num_workers=64 budget.steps=2 hydra.run.dir=out")
    assert "stays, since the budget has fewer than 16 steps" in printed
    summary = read(study / "out")
    assert not list_trials(study) and summary["run/rate_source"] == "guess" and "speedup/throughput" in summary


def test_a_resumed_sweep_keeps_the_target_of_each_version_of_its_data(study):
    (study / "size.txt").write_text("1024")
    (study / "study/sized.py").write_text(
        "import answered, pathlib\ndef points(): return answered.points(size=int(pathlib.Path('size.txt').read_text()))"
    )
    sweep = "algorithm=ddp algorithm.batch_size=32 hardware.num_workers=1 baseline=none hydra.sweep.dir=out"
    sweep += " problem.dataset._target_=sized.points"
    train(study, sweep, "-m")
    (study / "size.txt").write_text("128")
    printed = train(study, f"{sweep} seed=0,1 resume=out", "-m")
    levels = {read(file.parent)["target/value"] for file in study.glob("out/*/summary.json")}
    assert len(levels) == 2 and all(f"until train/loss <= {level:g}" in printed for level in levels)


def test_a_resumed_sweep_searches_again_after_a_change_of_the_data_that_no_file_shows(study):
    sweep = "algorithm=ddp algorithm.batch_size=32 hardware.num_workers=1 baseline=none hydra.sweep.dir=out"
    train(study, sweep, "-m", SCALE="100")
    train(study, f"{sweep} seed=0,1 resume=out", "-m")
    manifests = sorted(
        (read(file.parent, "manifest") for file in study.glob("out/*/summary.json")),
        key=lambda manifest: manifest["seed"],
    )
    assert manifests[1]["searched"]["rate"] > 8 * manifests[0]["searched"]["rate"]


def test_a_searched_run_equals_the_run_with_its_settings_typed_although_the_dataset_has_state(study):
    row = "algorithm=ddp hardware.num_workers=2 problem.dataset._target_=answered.Curriculum budget.epochs=4"
    train(study, f"{row} baseline=none hydra.run.dir=searched")
    manifest = read(study / "searched", "manifest")
    typed = "algorithm.learning_rate={learning_rate} algorithm.batch_size={batch_size}".format(
        **manifest["config"]["algorithm"]
    )
    train(
        study, f"{row} {typed} baseline=none target.loss={read(study / 'searched')['target/value']} hydra.run.dir=typed"
    )
    weights = [load_file(study / name / "model.safetensors") for name in ("searched", "typed")]
    torch.testing.assert_close(*weights, rtol=0, atol=0)


def test_short_trials_go_on_until_a_rate_learns(study):
    model = "problem.model={_target_:torch.nn.Linear,in_features:8,out_features:1}"
    regression = f"{model} problem.dataset._target_=answered.prices problem.loss._target_=torch.nn.MSELoss"
    train(study, f"algorithm=ddp hardware.num_workers=2 {regression} weights.large_bytes=1 hydra.run.dir=out")
    assert read(study / "out")["train/loss"] < 3000  # it begins above 30,000


def test_a_run_stops_if_no_rate_learns(study):
    model = "problem.model={_target_:answered.Deaf,in_features:16,out_features:4}"
    done = command(*COMMON.split(), "algorithm=ddp", "hardware.num_workers=2", model, "budget.epochs=1", cwd=study)
    said = " ".join(done.stderr.split())
    assert done.returncode and "no learning rate from" in said and "set algorithm.learning_rate" in said


def test_a_rate_that_the_scheduler_ignores_is_neither_searched_nor_tuned(study):
    (study / "study/algorithm/schedule").mkdir(parents=True)
    (study / "study/algorithm/schedule/cycle.yaml").write_text("_target_: torch.optim.lr_scheduler.OneCycleLR\n")
    row = "algorithm=ddp hardware.num_workers=2 algorithm/optimizer=adamw algorithm/schedule=cycle budget.epochs=2"
    train(study, f"{row} +algorithm.schedule.max_lr=0.05 hydra.run.dir=fixed")
    assert not list_trials(study) and read(study / "fixed")["run/rate_source"] == "user"
    done = module("harness.commands.tune", *f"{COMMON} {row} +algorithm.schedule.max_lr=0.05".split(), cwd=study)
    assert done.returncode and "max_lr" in done.stderr
    train(study, f"{row} hydra.run.dir=free")
    assert read(study / "free")["run/rate_source"] == "search"


def test_the_baseline_fits_the_memory_of_a_simulated_gpu(study):
    batches = []
    for name, memory_bytes in (("large", 1e9), ("small", 1.3e5)):  # the weights take 28 kB, and a sample about 1 kB
        gpu = f"hardware/compute=a100 hardware.compute.memory_bytes={memory_bytes}"
        train(study, f"algorithm=sgd hardware.num_workers=1 {gpu} hydra.run.dir={name}")
        batches.append(read(study / name, "manifest")["searched"]["baseline_batch_size"])
    assert batches[0] > 128 >= batches[1] > 32


def test_a_sweep_keeps_its_target_if_a_comment_is_added_and_rows_with_an_easier_one_join(study):
    sweep = "algorithm=ddp algorithm.batch_size=32 hardware.num_workers=1 baseline=none hydra.sweep.dir=out"
    train(study, f"{sweep} budget.epochs=6", "-m")
    (study / "study/answered.py").write_text(CODE + "# a comment\n")
    train(study, f"{sweep} budget.epochs=6,1 seed=0,1 resume=out", "-m")
    levels = [read(file.parent)["target/value"] for file in study.glob("out/*/summary.json")]
    assert len(levels) == 4 and len(set(levels)) == 1
