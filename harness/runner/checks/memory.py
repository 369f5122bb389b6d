"""Estimates the host memory that a run's models take on this host, before any of them is built.

The estimate has weights and gradients. It leaves out optimizer state, activations and the memory of GPUs. Under
torchrun and srun it covers rank 0's host, with the ranks that the launcher has put there.
"""

from harness.environment import limits
from harness.errors import UserError
from harness.runner.checks.simulation_on_gpu import simulates_on_gpu
from harness.runner.setup import Setup

_EVALUATED = 3  # the most copies of a small model that snapshots and their evaluation need
LARGE_BYTES = 2e9  # a run gets a warning if its models take more memory than this


def check_room(setup: Setup, free_bytes: float | None = None) -> list[str]:
    """Refuse models that do not fit into the free memory, and return a warning if they are large."""
    problem = setup.problem
    free_bytes = limits.free_bytes() if free_bytes is None else free_bytes
    if problem.is_large:
        needed_bytes, message = _estimate_large_model(setup)
    elif (model_size := problem.model_size()) is None:
        return []
    else:
        model_bytes, description = model_size
        copies_per_worker = 1 if _is_on_gpus(setup) else 2  # on CPUs: the model and its gradient
        num_copies = _EVALUATED + _count_model_copies(setup) * copies_per_worker
        needed_bytes = num_copies * model_bytes
        message = f"{num_copies} copies of a model of {description} take"
    message += f" {needed_bytes / 1e9:.3g} GB of memory"
    if needed_bytes > free_bytes and setup.settings.weights.check_memory:
        fix = "take fewer workers, or smaller data"
        if problem.is_large:
            fix = "use more hosts, or a smaller model" if setup.algorithm.splits_model else "use algorithm=fsdp"
        raise UserError(f"{message}, and {free_bytes / 1e9:.3g} GB are free: {fix}, or set weights.check_memory=false")
    counted = "weights" if _is_on_gpus(setup) else "weights and gradients"  # a GPU keeps the gradients itself
    caveat = f"this counts only {counted}, and with optimizer state and activations the peak can be four times as high"
    return [f"{message}: {caveat}"] if needed_bytes > LARGE_BYTES else []


def warn_about_building(setup: Setup) -> list[str]:
    """Return a warning if a large model cannot be built shard by shard."""
    if not (setup.problem.is_large and setup.algorithm.splits_model and setup.problem.model_facts.why_whole):
        return []
    facts = setup.problem.model_facts  # `key` names the copy that the processes of a host share, if they can
    who = "once on each host" if facts.key else "by each worker, since it cannot be pickled"
    return [f"the whole model of {facts.total_bytes / 1e9:.3g} GB is built {who}: {facts.why_whole}"]


def _estimate_large_model(setup: Setup) -> tuple[float, str]:
    """Return the bytes of weights and gradients on this host, assuming even shards, and a phrase for messages."""
    facts = setup.problem.model_facts
    num_copies = _count_model_copies(setup)
    model = f"a model of {facts.total_bytes / 1e9:.3g} GB"
    workers = f"{num_copies} worker{'s' if num_copies > 1 else ''} on this host"
    if not setup.algorithm.splits_model:
        copy_bytes = facts.total_bytes + (0 if _is_on_gpus(setup) else facts.trained_bytes)
        return num_copies * copy_bytes, f"the copies of {model} for {workers} take"
    num_builds = 1 if facts.key else num_copies  # a model that cannot be pickled is built by each worker
    whole_bytes = facts.total_bytes * num_builds if facts.why_whole else 0  # if it cannot be built shard by shard
    shard_bytes = 0 if _is_on_gpus(setup) else (facts.total_bytes + facts.trained_bytes) / setup.num_workers
    worker_bytes = shard_bytes + facts.largest_bytes  # a worker's shard, and the largest parameter as a whole
    return whole_bytes + num_copies * worker_bytes, f"the shards of {model} for {workers} take"


def _count_model_copies(setup: Setup) -> int:
    """Return the number of workers on this host that have models of their own."""
    return 1 if setup.algorithm.needs_shared_memory else min(setup.num_workers, setup.machine.ranks_on_this_host)


def _is_on_gpus(setup: Setup) -> bool:
    return (setup.hardware.kind == "real" and setup.hardware.device_per_rank) or simulates_on_gpu(setup)
