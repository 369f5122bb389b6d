"""The measured errors of predicted step times, by the kind of a prediction (docs/reference/measurements.md)."""

from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import Any, NamedTuple

from torch import nn

from hardware.simulated.network.base import Wires
from harness.core.declarations.preflight import Axis
from harness.core.program.program import Program
from harness.problems.experts.modules import experts_in
from harness.problems.outline import model_to_look_at
from twinclock_imports.users_modules import is_ours


class Feature(StrEnum):
    """A property of a run that most measured runs lacked. Its value names it in messages."""

    OWN_ALGORITHM = "an algorithm of your own"
    SERVERS = "such servers"
    SERVERS_LIKE_BYTEPS = "servers for such a model or network"
    REPLICAS = "separate replicas"
    COMPRESSION = "compression"
    SLOW_LINKS = "slow links"
    FLOAT8 = "float8"
    CONTEXT_PARALLELISM = "context parallelism"
    EXPERTS = "experts"


class KnownError(NamedTuple):
    """The errors of predicted steps, as fractions of the measured time.

    Args:
        median: the median of the absolute errors.
        worst: the larger absolute value of `low` and `high`.
        basis: the runs on which the errors were measured.
        low, high: the 10th and 90th percentile of the errors; a prediction that is too fast has a negative error.
    """

    median: float
    worst: float
    basis: str
    low: float = -1.0
    high: float = 1.0


def _make_error(low: float, high: float, median: float, basis: str) -> KnownError:
    return KnownError(median, max(-low, high), basis, low, high)


# Each has the 10th and 90th percentile of the errors, and then the median of the absolute errors.
DATA_PARALLEL = _make_error(-0.09, 0.09, 0.03, "published steps of FSDP on A100s")
MODEL_PARALLEL = _make_error(-0.06, 0.11, 0.04, "published steps of Megatron-DeepSpeed on A100s")
HOST_BOUND = _make_error(-0.44, 0.18, 0.27, "small models whose H200 waited for its host")
_HOPPER = _make_error(-0.21, -0.09, 0.17, "published steps of nanotron on H100s; other frameworks may differ")
_BEYOND_DENSE = _make_error(-0.16, 0.20, 0.13, "published steps with float8 or context parallelism on H100s and H200s")
_GIVEN_STEP = _make_error(  # for users who have measured a step
    -0.05, 0.12, 0.04, "published steps of dense transformers, given another of the same framework"
)
_CONVOLUTIONS = _make_error(-0.16, 0.15, 0.10, "published steps of convolutional networks in one host")
_CONVOLUTIONS_OVER_TCP = _make_error(-0.36, 0.04, 0.20, "published steps of convolutional networks over Ethernet")
_SERVERS_OVER_TCP = _make_error(-0.36, -0.02, 0.16, "nine published steps of BytePS, predicted with 32 buckets")
_CONVOLUTION_GPUS = ("V100", "A100", "H100", "H200", "4090")  # parts of their names
_TRANSFORMER = "transformer"
_CONVOLUTIONAL = "convolutional"
_HOST_FRAC = 0.2  # the host's speed decides if the device waits for it in more than this fraction of a step
_SLOW_BYTES_PER_S, _SLOW_LATENCY_S = 1e10, 1e-4  # the measured runs had the links of a cluster for training


def is_slow(wires: Wires, used: Collection[str]) -> bool:
    """Return whether one of the used links is slower than all those of the measured runs."""
    slow = (wires.bandwidth_bytes_per_s < _SLOW_BYTES_PER_S) | (wires.latency_s > _SLOW_LATENCY_S)
    return any(wires.names[link] in used for link in slow.nonzero()[0])


def find_unchecked(program: Program, period: float, has_slow_links: bool) -> list[Feature]:
    """Return the features of a run's algorithm and network that the measured runs of transformers lacked."""
    algorithm = program.algorithm
    compression = getattr(program.algorithm, "compression", None)
    # The servers of BytePS run on CPU cores, and answer each bucket of gradients by itself.
    is_like_byteps = getattr(algorithm, "answers_buckets", False) and algorithm.known_settings.servers_on != "devices"
    kind_of_servers = Feature.SERVERS_LIKE_BYTEPS if is_like_byteps else Feature.SERVERS
    features = {
        Feature.OWN_ALGORITHM: not is_ours(type(algorithm).__module__),
        kind_of_servers: algorithm.servers() > 0,
        Feature.REPLICAS: not algorithm.servers() and (program.has_replicas or period > 1),
        Feature.COMPRESSION: not getattr(compression, "is_exact", True),
        Feature.SLOW_LINKS: has_slow_links,
    }
    return [feature for feature, applies in features.items() if applies]


def find_beyond_dense(program: Program) -> list[Feature]:
    """Return the features by which a run's step differs from that of a dense model in 16 bits."""
    splits_context = any(axis.name == "context" and axis.size > 1 for axis in program.preflight.axes)
    features = {
        Feature.FLOAT8: bool(program.preflight.float8),
        Feature.CONTEXT_PARALLELISM: splits_context,
        Feature.EXPERTS: program.problem.is_fake and bool(experts_in(model_to_look_at(program.problem))),
    }
    return [feature for feature, applies in features.items() if applies]


def classify_model(program: Program) -> str:
    """Return the kind of a program's model, if steps of that kind were measured; else ""."""
    modules = list(model_to_look_at(program.problem).modules())
    has_attention = any("attention" in type(module).__name__.lower() for module in modules)
    has_convolutions = any(isinstance(module, nn.Conv2d) for module in modules)
    has_other_layers = any(isinstance(module, nn.Conv1d | nn.Conv3d | nn.RNNBase) for module in modules)
    if has_attention == has_convolutions or has_other_layers:
        return ""  # no such model was measured, and neither was a U-Net with attention
    return _TRANSFORMER if has_attention else _CONVOLUTIONAL


class Cluster(NamedTuple):
    """The properties of a cluster on which a known error depends.

    Args:
        uses_tcp: whether NCCL goes over Ethernet.
        has_step, has_collectives: whether the user has measured a step, and collectives.
    """

    num_hosts: int = 1
    uses_tcp: bool = False
    has_step: bool = False
    has_collectives: bool = False


ONE_HOST = Cluster()


def known_error(
    devices: Sequence[Any],
    axes: Sequence[Axis],
    host_frac: float,
    unchecked: Sequence[Feature] = (),
    beyond: Sequence[Feature] = (),
    model: str = _TRANSFORMER,
    cluster: Cluster = ONE_HOST,
) -> dict[str, Any]:
    """Return the errors of the measured runs that resemble this one, by key of docs/reference/metrics.md.

    Args:
        devices: the `Roofline` of each simulated rank.
        axes: the mesh of the workers.
        host_frac: the fraction of a step in which devices wait for their hosts to issue work.
        unchecked, beyond, model: the results of `find_unchecked`, `find_beyond_dense` and `classify_model`.
    """
    gpu_names = {device.gpu.name if device.kernels and device.gpu else "" for device in devices}  # "" if it is unknown
    is_split = any(axis.size > 1 and not axis.own_batches for axis in axes)  # whether workers split one model
    is_convolutional_over_tcp = model == _CONVOLUTIONAL and cluster.uses_tcp
    error: KnownError | str  # a text names what none of the measured runs had
    if set(unchecked) == {Feature.REPLICAS, Feature.SLOW_LINKS} and is_convolutional_over_tcp:
        return {"predicted/error_basis": "unknown: of separate replicas, only a few steps of gossip were checked"}
    # Convolutional networks over TCP are the exception: they were measured on slow links, also with BytePS's servers.
    is_measured_on_slow_links = set(unchecked) - {Feature.SERVERS_LIKE_BYTEPS} == {Feature.SLOW_LINKS}
    if unchecked and not (is_convolutional_over_tcp and is_measured_on_slow_links):
        error = " or ".join(unchecked)
    elif len(gpu_names) > 1 or "" in gpu_names:
        error = "such devices"
    elif Feature.EXPERTS in beyond:
        return {"predicted/error_basis": "unknown: too few predictions with experts were compared with measurements"}
    elif host_frac > _HOST_FRAC and not cluster.has_step:
        error = HOST_BOUND
    elif model == _CONVOLUTIONAL and not (is_split or beyond):
        error = _find_for_convolutions(gpu_names.pop(), cluster, Feature.SERVERS_LIKE_BYTEPS in unchecked)
    elif model == _TRANSFORMER:
        error = _find_for_transformers(gpu_names.pop(), is_split, beyond, cluster)
    else:
        error = "such a model"
    if isinstance(error, str):
        return {"predicted/error_basis": f"unknown: no prediction with {error} was compared with measurements"}
    user_measured_more = cluster.has_collectives or (cluster.has_step and error is not _GIVEN_STEP)
    remark = "; they had fewer measurements than yours" if user_measured_more else ""
    return {
        "predicted/step_error_frac": error.median,
        "predicted/step_error_frac_max": error.worst,
        "predicted/step_error_frac_low": error.low,
        "predicted/step_error_frac_high": error.high,
        "predicted/error_basis": error.basis + remark,
    }


def _find_for_transformers(gpu: str, is_split: bool, beyond: Sequence[Feature], cluster: Cluster) -> KnownError | str:
    """Return the error of a transformer without experts, or what none of the measured runs had."""
    is_hopper = "H100" in gpu or "H200" in gpu
    if beyond:
        return _BEYOND_DENSE if is_hopper else f"{' and '.join(beyond)} on these GPUs"
    if not (is_hopper or "A100" in gpu):
        return "the preset of these GPUs"
    if cluster.has_step:
        return _GIVEN_STEP
    if is_hopper:
        return _HOPPER
    return MODEL_PARALLEL if is_split else DATA_PARALLEL


def _find_for_convolutions(gpu: str, cluster: Cluster, has_servers: bool) -> KnownError | str:
    """Return the error of a convolutional network, or what none of the measured runs had."""
    if not any(part in gpu for part in _CONVOLUTION_GPUS):
        return "convolutions on these GPUs"
    if has_servers:
        return _SERVERS_OVER_TCP if cluster.num_hosts > 1 else Feature.SERVERS_LIKE_BYTEPS
    if cluster.num_hosts == 1:
        return _CONVOLUTIONS
    return _CONVOLUTIONS_OVER_TCP if cluster.uses_tcp else "convolutions on such a network"
