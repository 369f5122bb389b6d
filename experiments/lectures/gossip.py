"""Gossip: averaging between neighbours suffers less from a slow network than averaging over all workers.

A ring all-reduce passes 2 (P - 1) messages one after the other; D-PSGD waits for one message of its neighbours (Lian et
al., NIPS 2017).
"""

from experiments.lectures.lecture import Lecture

LATENCY = "hardware.network.latency_s"

LECTURE = Lecture(
    machine=("hardware=sim_ethernet", "hardware.num_workers=8", f"{LATENCY}=1e-6,1e-5,1e-4,1e-3,1e-2"),
    sweep=(
        "algorithm=all_reduce,gossip",
        "problem=digits_mlp",
        "algorithm.batch_size=16",
        "budget.epochs=1",
        "budget.observations=1",
        "target.loss=null",
    ),
)
