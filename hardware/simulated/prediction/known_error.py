"""The measured errors of predicted step times, by the kind of a prediction (docs/reference/measurements.md)."""

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from hardware.simulated.network.base import Wires
from harness.core.contract.preflight import Axis
from harness.core.worker.program import Program
from harness.problems.experts.modules import experts_in
from harness.problems.outline import model_to_look_at
from twinclock_imports.users_modules import is_ours


class KnownError(NamedTuple):
    """The errors of predicted steps, as fractions of the measured time.

    Args:
        median, worst: the median and the largest of their sizes.
        basis: what they were measured on.
        low, high: the least and the greatest of them; a prediction that is too fast has a negative one.
    """

    median: float
    worst: float
    basis: str
    low: float = -1.0
    high: float = 1.0


def _between(low: float, high: float, median: float, basis: str) -> KnownError:
    return KnownError(median, max(-low, high), basis, low, high)


DATA_PARALLEL = _between(-0.25, 0.11, 0.04, "published steps of FSDP on A100s")
MODEL_PARALLEL = _between(-0.50, 0.11, 0.04, "published steps of split models on A100s")
HOST_BOUND = _between(-0.53, 0.26, 0.27, "small models whose H200 waited for its host")
_HOPPER = _between(-0.60, 0.06, 0.10, "published steps on H100s")
_BLACKWELL = _between(-0.33, 0.10, 0.16, "an estimate from published steps and from matmuls on B200s")
_BEYOND_DENSE = _between(-0.35, 0.25, 0.14, "a few published steps")  # with float8, context parallelism or experts
_BY_GPU = {"H100": _HOPPER, "H200": _HOPPER, "B200": _BLACKWELL}  # by a part of the GPU's name
_HOST_FRAC = 0.2  # of a step in which the device waits for its host, from which the host's speed decides
_SLOW_BYTES_PER_S, _SLOW_LATENCY_S = 1e10, 1e-4  # the measured runs had the links of a cluster for training


def is_slow(wires: Wires, used: Collection[str]) -> bool:
    """Return whether one of the used links is slower than all those of the measured runs."""
    slow = (wires.bandwidth_bytes_per_s < _SLOW_BYTES_PER_S) | (wires.latency_s > _SLOW_LATENCY_S)
    return any(wires.names[link] in used for link in slow.nonzero()[0])


def why_unchecked(program: Program, period: float, has_slow_links: bool) -> str:
    """Return what a run has that none of the measured runs had; "" if they were like it."""
    algorithm = program.algorithm
    compression = getattr(program.algorithm, "compression", None)
    found = {
        "an algorithm of your own": not is_ours(type(algorithm).__module__),
        "servers": algorithm.servers() > 0,
        "separate replicas": not algorithm.servers() and (program.has_replicas or period > 1),
        "compression": not getattr(compression, "is_exact", True),
        "slow links": has_slow_links,
    }
    return " or ".join(what for what, applies in found.items() if applies)


def beyond_dense(program: Program) -> str:
    """Return what a run has that the steps behind the known errors, of dense models in 16 bits, had not; else ""."""
    found = {
        "float8": bool(program.preflight.float8),
        "context parallelism": any(axis.name == "context" and axis.size > 1 for axis in program.preflight.axes),
        "experts": program.problem.is_fake and bool(experts_in(model_to_look_at(program.problem))),
    }
    return " and ".join(what for what, applies in found.items() if applies)


def known_error(
    devices: Sequence[Any], axes: Sequence[Axis], host_frac: float, unchecked: str = "", beyond: str = ""
) -> dict[str, Any]:
    """Return the known error of a prediction, by key of docs/reference/metrics.md.

    Args:
        devices: the `Roofline` of each simulated rank.
        axes: the mesh of the workers.
        host_frac: the fraction of a step in which devices wait for their hosts to issue work.
        unchecked, beyond: the results of `why_unchecked` and `beyond_dense`.
    """
    if unchecked:
        return {"predicted/error_basis": f"unknown: no prediction with {unchecked} was compared with measurements"}
    if not all(each.kernels and each.gpu for each in devices):
        return {"predicted/error_basis": "no prediction for such a device was compared with measurements"}
    is_split = any(axis.size > 1 and not axis.own_batches for axis in axes)
    by_gpu = {"A100": MODEL_PARALLEL if is_split else DATA_PARALLEL} | _BY_GPU
    found = [next((known for part, known in by_gpu.items() if part in each.gpu.name), None) for each in devices]
    known = HOST_BOUND if host_frac > _HOST_FRAC else max(each or by_gpu["A100"] for each in found)
    is_compared = known is HOST_BOUND or (None not in found and not any("GB200" in each.gpu.name for each in devices))
    basis = known.basis if is_compared else f"{known.basis}; on these GPUs it may be larger"
    if beyond:
        known = _between(min(known.low, _BEYOND_DENSE.low), max(known.high, _BEYOND_DENSE.high), known.median, basis)
        basis += f"; with {beyond} the median of {_BEYOND_DENSE.basis} was {_BEYOND_DENSE.median:.0%}"
    return {
        "predicted/step_error_frac": known.median,
        "predicted/step_error_frac_max": known.worst,
        "predicted/step_error_frac_low": known.low,
        "predicted/step_error_frac_high": known.high,
        "predicted/error_basis": basis,
    }
