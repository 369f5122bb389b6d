"""Closed forms of what algorithms send for an update, and of how stale gradients can get, which runs are held to."""

from functools import singledispatch

import torch
from traffic import (
    bytes_handed_on,
    bytes_of_batch,
    bytes_of_gradients,
    bytes_of_mean,
    holders,
    messages_per_step,
)

from algorithms.async_diloco import AsyncDiLoCo
from algorithms.choco import ChocoSGD
from algorithms.elastic_averaging import ElasticAveraging
from algorithms.fedbuff import FedBuff
from algorithms.federated import Federated
from algorithms.fsdp import FSDP
from algorithms.fsdp_plain import PlainFSDP
from algorithms.gossip import Gossip, StochasticGradientPush
from algorithms.local_sgd import LocalSGD
from algorithms.model_parallel import ModelParallel
from algorithms.parallel_3d import Parallel3D
from algorithms.parameter_server import ParameterServer
from algorithms.parts.compression.compressor import require_compressor
from algorithms.parts.federation.tasks import GOODBYE, make_message
from algorithms.parts.replica.data_parallel import DataParallel
from algorithms.pipedream import PipeDream
from algorithms.pipeline import Pipeline
from algorithms.streaming_diloco import StreamingDiLoCo
from algorithms.tensor_parallel import TensorParallel
from algorithms.zero1 import Zero1
from algorithms.zero1_plain import PlainZero1
from harness.problems.outline import shapes_of
from harness.sampling.splits import IID


def staleness_bound(algorithm, workers):
    """The most updates between the weights of a gradient and the step along it; None where nothing bounds them."""
    if isinstance(algorithm, PipeDream):
        return workers - 1
    if getattr(algorithm, "consistency", "") == "bounded_staleness":
        # while a worker is from s behind to s ahead of another, that one pushes 2 s + 1 times
        return (workers - 1) * (2 * algorithm.staleness + 1)
    by_rounds = algorithm.synchronous or getattr(algorithm, "consistency", "") == "backup_workers"
    return 0 if by_rounds else None


@singledispatch
def bytes_per_update(algorithm, problem, weights, workers):
    """The payload of all ranks together for an update, in the mean; None where data or timing decide.

    Args:
        weights: a vector like the model's parameters.
    """
    return None


@bytes_per_update.register
def _(algorithm: DataParallel, problem, weights, workers):
    return bytes_of_mean(algorithm.compression, problem, weights, workers)


@bytes_per_update.register
def _(algorithm: LocalSGD, problem, weights, workers):
    if algorithm.growth or algorithm.all_reduce_epochs or algorithm.group_size > 1:
        return None
    return bytes_of_mean(algorithm.compression, problem, weights, workers) / algorithm.period


@bytes_per_update.register
def _(algorithm: StreamingDiLoCo, problem, weights, workers):
    return workers * weights.nbytes / algorithm.period


@bytes_per_update.register
def _(algorithm: AsyncDiLoCo, problem, weights, workers):
    return 16 + 2 * weights.nbytes  # a header and a pseudogradient; back the weights


@bytes_per_update.register
def _(algorithm: Gossip, problem, weights, workers):
    return messages_per_step(algorithm.mixing, workers) * weights.nbytes


@bytes_per_update.register
def _(algorithm: ChocoSGD, problem, weights, workers):
    return messages_per_step(algorithm.mixing, workers) * algorithm.compression.require_contraction(
        "choco_sgd"
    ).num_bytes(weights)


@bytes_per_update.register
def _(algorithm: StochasticGradientPush, problem, weights, workers):
    sum_bytes = algorithm.compression.require_contraction("stochastic_gradient_push").num_bytes(weights)
    return messages_per_step(algorithm.mixing, workers) * (sum_bytes + weights.element_size())


@bytes_per_update.register
def _(algorithm: ElasticAveraging, problem, weights, workers):
    said_bytes = algorithm.compression.require_contraction("elastic_averaging").num_bytes(weights)
    return said_bytes + 2 * weights.element_size() + weights.nbytes  # to the centre two numbers more; back a pull


@bytes_per_update.register
def _(algorithm: FedBuff, problem, weights, workers):
    return algorithm.buffer_size * (len(make_message(weights, GOODBYE)) + algorithm.compressor.num_bytes(weights))


@bytes_per_update.register
def _(algorithm: Federated, problem, weights, workers):
    timetable = algorithm.availability.timetable(algorithm.num_clients, seed=0)
    if not isinstance(algorithm.partition, IID) or timetable is not None:
        return None
    sent = len(make_message(weights, GOODBYE)) + algorithm.compressor.num_bytes(weights)
    mean_clients = algorithm.sampled * (1 - algorithm.dropout) + algorithm.dropout**algorithm.sampled
    return mean_clients * (sent + 2 * algorithm.control_variates * weights.nbytes)


@bytes_per_update.register
def _(algorithm: ParameterServer, problem, weights, workers):
    """A push, with one number for every server, and a pull; in synchronous rounds those of every worker."""
    if algorithm.consistency == "backup_workers":  # late pushes are no updates
        return None
    compressor = require_compressor(algorithm.compression, "parameter_server")
    pushes = sum(compressor.num_bytes(weights[part]) for part in algorithm._cut_evenly(len(weights)))
    exchange = pushes + algorithm.num_servers * weights.element_size() + weights.nbytes
    return exchange * workers if algorithm.synchronous else exchange


@bytes_per_update.register
def _(algorithm: Zero1, problem, weights, workers):
    return weights.nbytes * (workers + 1) if workers > 1 else 0.0


@bytes_per_update.register
def _(algorithm: PlainZero1, problem, weights, workers):
    filled_bytes = weights.nbytes + -weights.numel() % workers * weights.itemsize
    return filled_bytes * (workers + 1) if workers > 1 else 0.0


@bytes_per_update.register
def _(algorithm: PlainFSDP, problem, weights, workers):
    return weights.nbytes * (2 + workers) if workers > 1 else 0.0


@bytes_per_update.register
def _(algorithm: FSDP, problem, weights, workers):
    """Layers are gathered once or twice, and gradients scattered, with what torch pads."""

    def itemsize(*names):
        return next((getattr(torch, name) for name in names if name), weights.dtype).itemsize

    shards = algorithm.describe_split(workers).num_shards
    rows = [(len(parameter), parameter.shape[1:].numel()) for parameter in shapes_of(problem).parameters()]
    padded = sum(-(-count // shards) * shards * elements for count, elements in rows)
    gathered_bytes = padded * itemsize(algorithm.param_dtype)
    summed_bytes = padded * itemsize(algorithm.reduce_dtype, algorithm.param_dtype)
    own_bytes = 0.0
    if shards > 1:
        own_bytes += (1 + algorithm.reshard_after_forward) * gathered_bytes / shards + summed_bytes
    if shards < workers:
        own_bytes += summed_bytes / shards
    return workers * own_bytes


@bytes_per_update.register
def _(algorithm: Pipeline, problem, weights, workers):
    order, size = algorithm.pipeline_schedule, -(-algorithm.batch_size // algorithm.micro_batches)
    return algorithm.micro_batches * bytes_handed_on(problem, algorithm.balance, holders(order, workers), size)


@bytes_per_update.register
def _(algorithm: ModelParallel, problem, weights, workers):
    return bytes_handed_on(problem, algorithm.balance, range(workers), algorithm.batch_size)


@bytes_per_update.register
def _(algorithm: PipeDream, problem, weights, workers):
    return bytes_handed_on(problem, algorithm.balance, range(workers), algorithm.batch_size)


@bytes_per_update.register
def _(algorithm: TensorParallel, problem, weights, workers):
    return bytes_of_batch(problem, workers, algorithm.batch_size, algorithm.sequence_parallel)


@bytes_per_update.register
def _(algorithm: Parallel3D, problem, weights, workers):
    """Not where stages send, FSDP2 does, or some activations are sent again."""
    shape = algorithm.mesh.infer_sizes(workers)
    if shape.pipeline > 1 or (algorithm.shard_data and shape.data > 1) or algorithm.checkpointing:
        return None
    activations = bytes_of_batch(problem, shape.tensor, algorithm.batch_size, algorithm.sequence_parallel)
    return shape.data * activations + bytes_of_gradients(problem, shape)
