"""A run's numbers do not depend on the runs that its folder already has."""

import io
from dataclasses import dataclass

import pytest
from composed import setup, unchecked
from rich.console import Console

from algorithms.parts.optimizers.schedules import Schedule
from hardware.real.cores import cuda
from harness.runner.baselines.origin import run_key
from harness.runner.baselines.setups import make_baseline
from harness.runner.identity import describe_run
from harness.runner.run import execute_and_record
from harness.terminal.progress import Progress

COMMON = "algorithm=all_reduce problem=digits_mlp problem.hidden_sizes=[16] hardware=sim_ethernet tracking=files"
COMMON += " hardware.num_workers=2 algorithm.learning_rate=0.5 target.loss=2.2 budget.epochs=0.5 budget.observations=1"
CLASSES = ["", f"algorithm.schedule._target_={__name__}.Halved"]
VARIANTS = [
    *CLASSES,
    "algorithm/schedule=cosine",
    "algorithm/schedule=linear",
    "algorithm.learning_rate=0.02 budget.epochs=8",
    "algorithm.learning_rate=0.02 budget.epochs=8 algorithm/optimizer=sign",
    "algorithm/optimizer=momentum",
    "algorithm/optimizer=nesterov",
    "algorithm.batch_size=16",
    "algorithm.max_grad_norm=0.2",
    "algorithm=local_sgd",
    "hardware=sim_epyc",
    "hardware=sim_dgx",
    "hardware/compute=fixed",
    "hardware.compute.operator_overhead_s=1e-3",
    "hardware.network.latency_s=1e-3",
    "hardware.num_workers=3",
    "+hardware.stragglers={0:3.0}",
    "problem.seed=1",
    "problem.hidden_sizes=[24]",
    "seed=1",
    "target.loss=2.25",
    "budget.until_target=true",
]


@dataclass(frozen=True)
class Halved(Schedule):
    def shape(self, epochs, total_epochs):
        return 0.5


def train(runs_dir, variant):
    overrides = dict(word.split("=", 1) for word in f"{COMMON} {variant}".split())
    run = setup(*map("=".join, overrides.items()), f"runs_dir={runs_dir}")
    info = describe_run(run, {}, None)
    summary = execute_and_record(run, info, [], runs_dir / info.id, Progress(Console(file=io.StringIO()))).summary
    return [summary[key] for key in ("speedup/time_to_target", "stat/efficiency_ratio", "speedup/self")]


@pytest.mark.slow(all_cases=True, except_for=["classes"])
@pytest.mark.parametrize("variants", [CLASSES, VARIANTS], ids=["classes", "all"])
def test_a_run_has_the_same_numbers_in_an_empty_folder_as_after_all_others(tmp_path, variants):
    alone = {variant: train(tmp_path / str(number), variant) for number, variant in enumerate(variants)}
    for _ in range(2):  # in the second pass, each run follows all the others
        assert {variant: train(tmp_path / "all", variant) for variant in variants} == alone


def test_another_gpu_of_the_same_host_has_another_baseline(monkeypatch):
    keys = []
    for name in ("slow", "fast", "slow"):
        monkeypatch.setattr(cuda, "devices", lambda name=name: [cuda.CudaDevice(name, 2**34, "9.0")] * 2)
        keys.append(run_key(make_baseline(unchecked("algorithm=ddp", "problem=digits_mlp", "hardware=gpus"))))
    assert keys[0] == keys[2] != keys[1]
