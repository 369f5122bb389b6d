"""Bubbles: a pipeline is busy only while it is full, so a batch is cut into micro-batches.

With p stages and m micro-batches of equal length a worker waits for (p - 1) / (m + p - 1) of a step (GPipe: Huang et
al., NeurIPS 2019). Very small micro-batches take longer in proportion to their size, since every
operator has a fixed cost.
"""

from experiments.lectures.lecture import Lecture

COUNT = "algorithm.micro_batches"

LECTURE = Lecture(
    machine=(
        "hardware=sim_ethernet",
        "hardware.num_workers=4",
        "hardware.network.bandwidth_bytes_per_s=1.25e10",
        "hardware.network.latency_s=1e-6",
    ),
    sweep=(
        "algorithm=pipeline",
        "algorithm/pipeline_schedule=gpipe",
        f"{COUNT}=1,2,4,8,16,32,64",
        "algorithm.batch_size=1024",
        "algorithm.learning_rate=0.01",
        "problem=digits_mlp",
        f"problem.hidden_sizes={[256] * 9}",
        "budget.epochs=1.4",
        "budget.observations=1",
        "target.loss=null",
    ),
)
