"""Amdahl's law: more workers speed up only the part of a step that they share.

A batch of 256 samples is divided among the workers. The all-reduce of gradients takes as long with many workers as with
few, since a ring sends 2 (P - 1) / P of the model's bytes over each link (the law: Amdahl, AFIPS 1967).
"""

from experiments.lectures.lecture import Lecture

SLOW_NETWORK = "hardware.network.bandwidth_bytes_per_s=2.5e7"  # the all-reduce takes a twentieth of a batch's time

LECTURE = Lecture(
    machine=("hardware=sim_ethernet", "hardware/compute=fixed", SLOW_NETWORK, "hardware.network.latency_s=1e-6"),
    sweep=(
        "algorithm=all_reduce",
        "problem=digits_mlp",
        "hardware.num_workers=1,2,4,8,16,32",
        "algorithm.batch_size=${per_worker:256}",
        "budget.epochs=1",
        "budget.observations=1",
        "target.loss=null",
    ),
)
