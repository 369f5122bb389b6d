"""Each family of algorithms from end to end: commands train it for real and in a simulation, and record both runs."""

import json

import pytest
from commands import command

SYNCHRONOUS = ("all_reduce", "gossip", "federated", "pipeline", "fsdp")  # timing has no effect on their weights
NETWORK = "problem=digits_mlp problem.hidden_sizes=[12] problem.dtype=float64 problem.test_fraction=0.6"
NETWORK += " target.loss=2.28 budget.epochs=1"
SPARSE = "problem.synthetic_samples=4000 target.loss=0.6 budget.epochs=2"


def sweep(folder, algorithms, settings):
    """Run the algorithms on two workers, and return the summary of each by its name."""
    words = [f"algorithm={','.join(algorithms)}", *settings.split(), "hardware.num_workers=2", "budget.observations=4"]
    files = ["tracking=files", f"hydra.sweep.dir={folder / 'sweep'}", "hydra.sweep.subdir=${hydra.job.num}"]
    done = command("-m", *words, *files, runs_dir=folder)
    assert done.returncode == 0, done.stdout + done.stderr
    texts = [(folder / f"sweep/{job}/summary.json").read_text() for job in range(len(algorithms))]
    return dict(zip(algorithms, map(json.loads, texts), strict=True))


def assert_has_speedup(summary):
    product = summary["speedup/throughput"] * summary["stat/efficiency_ratio"]
    assert summary["speedup/time_to_target"] == pytest.approx(product) and product > 0


@pytest.fixture(scope="module")
def simulated(tmp_path_factory):
    folder = tmp_path_factory.mktemp("simulated")
    return sweep(folder, [*SYNCHRONOUS, "parameter_server"], f"{NETWORK} hardware=sim_ethernet")


@pytest.fixture(scope="module")
def real(tmp_path_factory):
    folder = tmp_path_factory.mktemp("real")
    return sweep(folder, [*SYNCHRONOUS, "parameter_server"], f"{NETWORK} hardware=cpu baseline=none")


@pytest.mark.parametrize("hardware", ["numa2", "sim_numa2"])
def test_hogwild_reaches_its_target_and_has_a_speedup(hardware, tmp_path):
    assert_has_speedup(sweep(tmp_path, ["hogwild"], f"{SPARSE} hardware={hardware}")["hogwild"])


@pytest.mark.parametrize("algorithm", SYNCHRONOUS)
def test_a_synchronous_family_has_a_speedup_and_the_same_loss_on_both_clocks(algorithm, real, simulated):
    assert_has_speedup(simulated[algorithm])
    loss = simulated[algorithm]["train/loss"]
    assert real[algorithm]["train/loss"] == pytest.approx(loss, rel=1e-12)  # sums may round differently in float64


def test_an_asynchronous_server_reaches_its_target_on_both_clocks(real, simulated):
    assert_has_speedup(simulated["parameter_server"])
    assert real["parameter_server"]["stat/epochs_to_target"] <= 1
