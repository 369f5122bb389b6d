"""The stored results of experiments/ are in virtual time, so today's code gives them again on any processor.

If a change of the simulator or an algorithm is meant to move them, run `python -m experiments.<name>`, and update the
numbers in that experiment's README.
"""

from importlib import import_module
from pathlib import Path

import pytest

from experiments.sweeping import where

ROOT = Path(__file__).parents[2]
SLOW = pytest.mark.slow


def row(name, marks=(), **labels):
    return pytest.param(name, labels, marks=marks, id="-".join(map(str, [name, *labels.values()])))


# Virtual times, bytes and counts do not depend on the weights, but the epochs to the target do, and large learning
# rates amplify rounding. The rows that have a target are of a convex problem, or their epochs move by less than 0.1 %
# if the initial weights are off by 1e-5, a hundred times the rounding of float32.
ROWS = [
    row("best_mesh", tensor=1, pipeline=1, checkpointing=True),
    row("best_mesh", SLOW, tensor=8, pipeline=2, checkpointing=False),
    row("bounded_staleness", situation="jitter", method="backup 1", step=0.07, seed=0),
    row("bounded_staleness", SLOW, situation="jitter", method="AD-PSGD", step=0.07, seed=0),
    row("bounded_staleness", SLOW, situation="straggler", method="SSP 3", seed=1),
    row("buffered_federated", method="FedBuff, K = 10", concurrency=10, server_rate=2.0, seed=2),
    row("buffered_federated", SLOW, method="FedAvg", concurrency=10, server_rate=1.4, seed=0),
    row("communication_bound", latency_s=5e-5, workers=8),
    row("communication_bound", SLOW, latency_s=2e-4, workers=16),
    row("four_sites", method="data parallel", gigabits=1),
    row("four_sites", SLOW, method="data parallel", trains=True),
    row("four_sites", SLOW, method="Streaming DiLoCo", gigabits=3),
    row("gossip_crossover", method="D-PSGD", latency_s=1e-6, bandwidth_bytes_per_s=2.5e7),
    row("gossip_crossover", SLOW, method="all-reduce", latency_s=1e-6, bandwidth_bytes_per_s=1.25e9),
    row("gossip_crossover", SLOW, method="D-PSGD, no overlap", seed=2),
    row("large_batches", method="local SGD", period=16, learning_rate=0.4, seed=0),
    row("large_batches", SLOW, method="all-reduce", period=1, learning_rate=0.4, seed=0),
    row("local_period", bandwidth_bytes_per_s=1.25e6, period=64),
    row("local_period", SLOW, period=32, learning_rate=0.4, seed=0),
    row("overlap_limit", method="DDP", bandwidth=1e9),
    row("overlap_limit", SLOW, method="FSDP", bandwidth=5e8),
    row("overlap_limit", SLOW, method="FSDP without overlap", bandwidth=4e9),
    row("pipeline_depth", order="GPipe"),
    row("pipeline_depth", SLOW, order="model parallel"),
    row("pipeline_depth", SLOW, order="ZB-V"),
    row("pipeline_depth", SLOW, workers=2, micro_batches=4),
    row("sharded_servers", latency_s=1e-4, method="4 servers"),
    row("sharded_servers", SLOW, latency_s=1e-3, method="halving-doubling"),
    row("sharding_memory", method="ZeRO-1", workers=4),
    row("sharding_memory", SLOW, method="FSDP, checkpointing", workers=4),
    row("sockets", sharing="replica_per_worker", workers=4),
    row("sockets", SLOW, sharing="replica_per_node", workers=8),
    row("sockets", SLOW, sharing="shared", workers=2),
    row("splitting_and_bandwidth", method="tensor, sequence", bandwidth_bytes_per_s=1.25e10),
    row("splitting_and_bandwidth", SLOW, method="FSDP", bandwidth_bytes_per_s=1.25e9),
    row("splitting_and_bandwidth", SLOW, method="DDP", bandwidth_bytes_per_s=3.75e8),
]


def near(key, value):
    """Return what is within 1 % of a stored value. A fraction of the run may also be off by 0.1 % of the run."""
    if isinstance(value, str | bool):
        return value
    return pytest.approx(value, rel=0.01, abs=1e-3 if key.endswith("_frac") else 0)


@pytest.mark.slow(except_for=["gossip_crossover-D-PSGD-1e-06-25000000.0"])
@pytest.mark.parametrize(("name", "labels"), ROWS)
def test_running_a_stored_case_again_gives_its_stored_row(name, labels):
    experiment = import_module(f"experiments.{name}.__main__").EXPERIMENT
    (case,) = [case for case in experiment.cases if where([case.labels], **labels)]
    (stored,), now = where(experiment.rows(), **labels), case.row()
    assert {key: now.get(key) for key in stored} == {key: near(key, value) for key, value in stored.items()}


def test_every_experiment_has_a_row_that_always_runs_in_ci():
    names = {path.parent.name for path in (ROOT / "experiments").glob("*/results.jsonl")}
    assert {each.values[0] for each in ROWS if SLOW not in each.marks} == names
