"""Replicas of a shared model merge so often by default that they do not blow up."""

import pytest
from composed import summarize, unchecked

PER_WORKER = "algorithm.sharing=replica_per_worker"
PER_NODE = "algorithm.sharing=replica_per_node"


@pytest.mark.parametrize(
    ("typed", "workers", "interval"),
    [
        ("", 8, 8192),
        (PER_WORKER, 2, 8192),
        (PER_WORKER, 3, 1024),
        (PER_WORKER, 8, 292),
        (PER_WORKER, 64, 32),
        (f"{PER_WORKER} algorithm.merge=ring", 8, 292),
        (f"{PER_WORKER} algorithm.merge=average", 8, 8192),
        (f"{PER_WORKER} algorithm.merge_every=8192", 8, 8192),
        (f"{PER_WORKER} algorithm=svrg", 8, 292),
        (f"{PER_WORKER} problem=least_squares", 1, 8192),
        (f"{PER_WORKER} problem=least_squares", 2, 128),
        (f"{PER_WORKER} problem=matrix_completion", 8, 8192),
        (f"{PER_WORKER} problem=matrix_completion", 64, 1040),
        ("algorithm.sharing=hot_replica", 8, 292),
        (PER_NODE, 8, 8192),
        (f"{PER_NODE} hardware.memory.sockets=4", 8, 292),
    ],
)
def test_more_replicas_merge_more_often(typed, workers, interval):
    usual = ["algorithm=hogwild", "problem=logistic_regression", "hardware=sim_epyc"]
    run = unchecked(*usual, f"hardware.num_workers={workers}", *typed.split())
    assert run.algorithm.merge_every == interval


@pytest.mark.slow(except_for=["least_squares-2"])
@pytest.mark.parametrize(("problem", "workers"), [("logistic_regression", 8), ("least_squares", 2)])
def test_replicas_reach_the_target(problem, workers):
    typed = ["algorithm=hogwild", PER_WORKER, "hardware=sim_numa2", "budget.epochs=5", "budget.observations=4"]
    assert summarize(*typed, f"problem={problem}", f"hardware.num_workers={workers}")["target/reached"]
