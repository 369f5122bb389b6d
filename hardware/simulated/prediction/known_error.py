"""The measured errors of predicted step times, by the kind of a prediction. docs/measurements.md has their tables."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from harness.core.contract.preflight import Axis


class KnownError(NamedTuple):
    """The median and the largest size of a predicted step's error, as fractions of the measured time."""

    median: float
    worst: float
    basis: str


DATA_PARALLEL = KnownError(0.05, 0.20, "36 published steps of FSDP on A100s")
MODEL_PARALLEL = KnownError(0.05, 0.36, "143 published steps with tensor or pipeline parallelism on A100s")
HOST_BOUND = KnownError(0.27, 0.53, "small models whose H200 waited for its host")
_HOPPER = KnownError(0.10, 0.23, "22 published steps of FSDP on H100s, all predicted too fast")
_BLACKWELL = KnownError(0.10, 0.26, "24 published steps of Megatron-LM on B200s, all predicted too fast")
_BY_GPU = {"H100": _HOPPER, "H200": _HOPPER, "B200": _BLACKWELL}  # by a part of the GPU's name
_HOST_FRAC = 0.2  # of a step in which the device waits for its host, from which the host's speed decides


def known_error(devices: Sequence[Any], axes: Sequence[Axis], host_frac: float) -> dict[str, Any]:
    """Return the known error of a prediction, by key of docs/metrics.md.

    Args:
        devices: the `Roofline` of each simulated rank.
        axes: the mesh of the workers.
        host_frac: the fraction of a step in which devices wait for their hosts to issue work.
    """
    if not all(each.kernels and each.gpu for each in devices):
        return {"predicted/error_basis": "no prediction for such a device was compared with measurements"}
    is_split = any(axis.size > 1 and not axis.own_batches for axis in axes)
    by_gpu = {"A100": MODEL_PARALLEL if is_split else DATA_PARALLEL} | _BY_GPU
    found = [next((known for part, known in by_gpu.items() if part in each.gpu.name), None) for each in devices]
    known = HOST_BOUND if host_frac > _HOST_FRAC else max(each or by_gpu["A100"] for each in found)
    is_compared = known is HOST_BOUND or None not in found
    return {
        "predicted/step_error_frac": known.median,
        "predicted/step_error_frac_max": known.worst,
        "predicted/error_basis": known.basis + "; on these GPUs it may be larger" * (not is_compared),
    }
