"""Compression in torch's DistributedDataParallel, by two of its own communication hooks: float16 and PowerSGD.

PowerSGD sends uncompressed gradients in the first two steps, until torch has rebuilt its gradient buckets. It sends the
parts of a bucket one after the other, from gloo's own threads. With several buckets, workers would do so in different
orders, and gloo would sum unrelated tensors, or wait forever. So PowerSGD needs a single bucket.
"""

from typing import Any

from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.nn.parallel import DistributedDataParallel

from algorithms.parts.compression.compressor import Compression, Uncompressed
from algorithms.parts.compression.power_sgd import PowerSGD
from algorithms.parts.compression.quantization import Half
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.outline import model_to_look_at
from harness.state.parameters import trainable

WHOLE_STEPS = 2  # uncompressed steps before PowerSGD begins; torch rebuilds its buckets after the first step


def check_hook(compression: Compression, problem: Problem, bucket_bytes: int, num_workers: int) -> list[str]:
    """Refuse a compression for which torch has no DDP hook. Return notes for the user about a supported one."""
    rule = "must be none, half or power_sgd with algorithm=ddp; algorithm=all_reduce takes any"
    has_hook = isinstance(compression, Uncompressed | Half | PowerSGD)
    require(has_hook, "algorithm/compression", rule, type(compression).__name__)
    if isinstance(compression, Half):
        precision = compression.precision
        feeds_back = compression.error_feedback
        rule = "must be float16 with algorithm=ddp, as torch's hook for bfloat16 needs NCCL"
        require(precision == "float16", "algorithm.compression.precision", rule, precision)
        rule = "must be false with algorithm=ddp and half, as torch's float16 hook has no error feedback"
        require(not feeds_back, "algorithm.compression.error_feedback", rule, feeds_back)
    if not isinstance(compression, PowerSGD):
        return []
    size = sum(parameter.nbytes for parameter in trainable(model_to_look_at(problem)).values())
    rule = f"must be at least {size}, the bytes of the model, with algorithm/compression=power_sgd"
    require(bucket_bytes >= size, "algorithm.bucket_bytes", rule, bucket_bytes)
    reason = f"the first {WHOLE_STEPS} steps send uncompressed gradients, as torch's PowerSGD begins after them"
    return [f"algorithm/compression=power_sgd with algorithm=ddp: {reason}"] if num_workers > 1 else []


def register_hook(parallel: DistributedDataParallel, compression: Compression, seed: int) -> dict[str, Any]:
    """Let `parallel` compress its buckets, and return the hook's state for `worker.state.track`."""
    if isinstance(compression, Half):
        parallel.register_comm_hook(None, default_hooks.fp16_compress_hook)
    if not isinstance(compression, PowerSGD):
        return {}
    state = powerSGD_hook.PowerSGDState(
        None,  # the process group: all workers
        compression.matrix_rank,
        WHOLE_STEPS,
        min_compression_rate=1,
        use_error_feedback=compression.error_feedback,
        warm_start=compression.warm_start,
        random_seed=seed,
    )
    parallel.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    return {"power_sgd": _PowerSGDState(state)}


class _PowerSGDState:
    """Gives the state of torch's PowerSGD hook a `state_dict`; torch can only pickle it."""

    _NAMES = ("iter", "error_dict", "p_memory_dict", "q_memory_dict")

    def __init__(self, hook: Any) -> None:
        self._hook = hook

    def state_dict(self) -> dict[str, Any]:
        kind, key, *rest = self._hook.rng.get_state()  # NumPy's state, in which `key` is an array
        return {"rng": (kind, key.tolist(), *rest)} | {name: getattr(self._hook, name) for name in self._NAMES}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self._hook.rng.set_state(state["rng"])
        for name in self._NAMES:
            setattr(self._hook, name, state[name])
