"""Short simulated runs of every algorithm, and the figures that a change of structure must keep.

`python tests/support/reference_runs.py NAME...` stores the figures of new runs, or of corrected ones.
"""

import json
import sys
from pathlib import Path

import torch
from composed import options, setup
from run_models import average_snapshots
from small_runs import COMMON, NATIVE, UNTRAINED, briefly, settings
from split_models import SPLITS

from harness.runner.program.making import make_program

STORED = Path(__file__).parents[1] / "compatibility/reference_runs.json"
MLP = "problem=digits_mlp problem.hidden_sizes=[12,12,12] budget.epochs=0.1 algorithm.batch_size=10"
TEXT = "problem=transformer problem.synthetic_characters=200 problem.context=8 budget.epochs=1 algorithm.batch_size=4"
TEXT += " problem.training_hints.scaling=null"  # the stored figures have the unscaled learning rate
ADAMW = "algorithm/optimizer=adamw algorithm.learning_rate=0.01 algorithm.accumulate=2 algorithm.max_grad_norm=0.1"
MESH = f"algorithm=parallel_3d {TEXT}"
VARIANTS = {
    **{f"{name}-adamw": f"algorithm={name} {ADAMW} {MLP}" for name in ("all_reduce", "ddp", "zero1", "fsdp")},
    **{f"{name}-adamw": f"algorithm={name} {ADAMW} {MLP}" for name in ("gossip", "parameter_server", "parallel_3d")},
    **{
        f"{name}-top_k": f"algorithm={name} algorithm/compression=top_k {MLP}"
        for name in ("all_reduce", "local_sgd", "stochastic_gradient_push", "parameter_server")
    },
    **{
        f"{name}-inner-{inner}": f"algorithm={name} algorithm/inner={inner} {MLP} hardware.num_workers=4"
        for name, inner in (("diloco", "fsdp"), ("gossip", "all_reduce"), ("parameter_server", "parallel_3d"))
    },
    **{f"{name}-gpus": f"algorithm={name} {TEXT} hardware=sim_dgx" for name in ("all_reduce", "fsdp", "torchtitan")},
    "all_reduce-scaled": f"algorithm=all_reduce algorithm.linear_scaling=true algorithm/schedule=cosine {MLP}",
    "hogwild-autograd": f"algorithm=hogwild {MLP} algorithm.learning_rate=0.1 hardware=sim_numa2",
    "pipeline-gpus": f"algorithm=pipeline {TEXT} algorithm.micro_batches=2 hardware=sim_dgx",
    "tensor_parallel-sequence": f"algorithm=tensor_parallel algorithm.sequence_parallel=true {TEXT} hardware=sim_dgx",
    "parallel_3d-context": f"{MESH} algorithm.mesh.context=2",
    "parallel_3d-distributed_optimizer": f"{MESH} algorithm.distributed_optimizer=true",
}


def list_usual_settings(algorithm):
    hardware = "sim_numa2" if algorithm in NATIVE else "sim_ethernet"
    workers = 1 if algorithm == "sgd" else 2
    machine = [f"hardware={hardware}", f"hardware.num_workers={workers}"]
    return [f"algorithm={algorithm}", *settings(algorithm), briefly(algorithm), *machine]


USUAL = {name: list_usual_settings(name) for name in options("algorithm") if name not in UNTRAINED}
RUNS = {
    **USUAL,
    **{name: line.split() for name, line in VARIANTS.items()},
    **{
        f"split-{name}": [*split.settings, *MLP.split(), f"hardware.num_workers={split.workers}"]
        for name, split in SPLITS.items()
    },
}


def compose_run(name, *overrides):
    return setup("hardware=sim_ethernet", "hardware.num_workers=2", *RUNS[name], *COMMON, *overrides)


def measure_run(composed):
    """Return three projections of the final weights, the bytes that each rank has sent, and the virtual time."""
    execution = composed.machine.execute(make_program(composed), lambda samples: None)
    assert execution.failure is None, execution.failure
    observations, _ = average_snapshots(execution.observations, composed.num_workers)
    weights = observations[-1].parameters.flatten()
    positions = torch.arange(len(weights), dtype=torch.float64)
    return {
        "weights": [float(weights @ torch.cos(frequency * positions)) for frequency in range(3)],
        "sent_bytes": [worker.sent_bytes for worker in execution.workers],
        "virtual_s": execution.run_s,
    }


if __name__ == "__main__":
    stored = json.loads(STORED.read_text())
    for name in sys.argv[1:]:
        stored[name] = measure_run(compose_run(name))
    lines = (f'  "{name}": {json.dumps(figures)}' for name, figures in sorted(stored.items()))
    STORED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
