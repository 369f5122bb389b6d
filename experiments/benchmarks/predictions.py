"""Measures the host's time for predicting a step of large models: 8B to 405B parameters on 8 to 16,384 H100s.

    python -m experiments.benchmarks.predictions            # all cases
    python -m experiments.benchmarks.predictions fsdp_8b_8  # one of them
    python -m experiments.benchmarks.predictions fsdp_8b_8 hardware.replay_equal_work=false

Prints one JSON line: the host seconds of each case, and what was predicted. The times are absolute, since there is
nothing to compare them with; use an idle machine. The aim is 20 s for 405B on 8,192 devices.

On an EPYC (2.45 GHz), `mesh_405b_8192` takes 19 s.

Against arXiv:2407.21783, table 4, the steps of 405B on 8,192 and 16,384 H100s are off by -13% and -8%, but the model is
predicted not to fit. That is `twinclock run algorithm=megatron problem=transformer_405b`, with the paper's layout and 4
stages a rank. The published run had its own schedule and savings of memory.
"""

import json
import sys
import time
from importlib import import_module

from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.composing import composed

SHARDED = ("algorithm=fsdp", "algorithm.checkpointing=true", "algorithm/optimizer=adamw", "problem=transformer_8b")
MESH = ("algorithm=parallel_3d", "algorithm.sequence_parallel=true", "algorithm/optimizer=adamw")


def mesh(model: str, gpus: int, pipeline: int, micro_batches: int) -> tuple[str, ...]:
    """Return the settings of a model in three dimensions, with micro-batches of one sample."""
    layout = {"mesh.tensor": 8, "mesh.pipeline": pipeline, "batch_size": micro_batches, "micro_batches": micro_batches}
    sizes = f"problem=transformer_{model}", f"hardware.num_workers={gpus}", "algorithm.checkpointing=true"
    return (*MESH, *sizes, *(f"algorithm.{key}={value}" for key, value in layout.items()))


CASES: dict[str, tuple[str, ...]] = {
    "fsdp_8b_8": (*SHARDED, "hardware.num_workers=8"),
    "fsdp_8b_64": (*SHARDED, "hardware.num_workers=64"),
    "hsdp_8b_64": (*SHARDED, "hardware.num_workers=64", "algorithm.shard_size=8"),
    "fsdp_8b_1024": (*SHARDED, "hardware.num_workers=1024"),
    "hsdp_8b_1024": (*SHARDED, "hardware.num_workers=1024", "algorithm.shard_size=8"),
    "tensor_8b_8": ("algorithm=tensor_parallel", "problem=transformer_8b", "hardware.num_workers=8"),
    "mesh_70b_512": (*mesh("70b", 512, 4, 8), "algorithm.shard_data=true"),
    "mesh_405b_8192": (*mesh("405b", 8192, 16, 32), "algorithm.shard_data=true"),
    "megatron_405b_8192": (*mesh("405b", 8192, 16, 32), "algorithm=megatron"),
    "mesh_405b_16384": (*mesh("405b", 16384, 16, 16), "algorithm.shard_data=true"),
}


def setup_of(overrides: tuple[str, ...]) -> Setup:
    """Return the setup of a run, composed and checked as `run.py` does."""
    return check_setup(build_setup(composed(["hardware=sim_dgx", "tracking=none", *overrides], as_hydra=True)))[0]


def predicted(setup: Setup) -> dict[str, object]:
    """Return the prediction of one run, and the host's time for it."""
    begin_s = time.perf_counter()
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    host_s = round(time.perf_counter() - begin_s, 1)
    metrics = {key.removeprefix("predicted/"): value for key, value in execution.metrics.items() if "predicted/" in key}
    rounded = {key: float(f"{value:.4g}") if isinstance(value, float) else value for key, value in metrics.items()}
    failure = {} if execution.failure is None else {"failure": str(execution.failure)}
    return {"host_s": host_s, **rounded, **failure}


def main() -> None:
    """Print one JSON line."""
    settings = [word for word in sys.argv[1:] if "=" in word]
    names = [word for word in sys.argv[1:] if word not in settings] or list(CASES)
    for module in ("torch._dynamo", "torch.distributed.pipelining"):  # torch would import them during the first case
        import_module(module)
    results = {name: predicted(setup_of((*CASES[name], *settings))) for name in names}
    print(json.dumps({"benchmark": "predictions", **results}))


if __name__ == "__main__":
    main()
