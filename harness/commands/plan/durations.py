"""Estimates the seconds of a layout's step from the probes (see model.py) and the bandwidths of the network."""

import math
from typing import Any, NamedTuple

from hardware.simulated.network.measured import interpolate_timings, select_timings
from harness.commands.plan.layouts import Candidate
from harness.commands.plan.memory import expert_replicas, local, shard
from harness.commands.plan.model import Model
from harness.commands.plan.weights import Count, experts_of


class _Links(NamedTuple):
    """The bytes per second that a GPU can send inside its host and to other hosts, and the number of GPUs in a host."""

    inside: float
    outside: float
    per_host: int


def step_s(model: Model, hardware: Any, layout: Candidate, slowdown: float = 1.0) -> float:
    """Return the seconds of a step on a `Simulated` cluster, with links between hosts `slowdown` times slower."""
    network = _find_links(hardware, layout, "all_gather", slowdown)
    ranks = model.fullest_ranks(layout.pipeline, layout.stages)
    flops_frac = max(rank.flops_frac for rank in model.ranks(layout.pipeline, layout.stages))
    trainable = max((rank.weights.trainable for rank in ranks), key=sum)  # of the rank that trains the most parameters
    num_local = sum(local(trainable, layout))
    num_trainable, _ = model.sizes
    # A pass is one micro-batch forward and backward. The slowest of GPU, host and pipeline link decides its time.
    samples = layout.micro_batch / layout.context
    sample_s, fixed_s = model.pass_s(layout.checkpointing)
    computing_s = flops_frac * samples * sample_s / layout.tensor + fixed_s * num_local / num_trainable
    hidden_bytes = samples * model.boundary_bytes / layout.tensor  # a GPU's part of the hidden states
    pass_s = computing_s + flops_frac * hidden_bytes * _in_layers_s(model, network, layout)
    pass_s = max(pass_s, flops_frac * model.host_s(layout.checkpointing), _sending_s(network, layout, hidden_bytes))
    # The data parallel replicas exchange gradients, and weights if these are sharded.
    weight_bytes = model.bytes_each["weights"]
    gradient_bytes = model.bytes_each["gradients"]
    per_byte_s = _replica_exchange_s(network, layout, trainable)
    exchange_s = (weight_bytes + gradient_bytes) * per_byte_s  # scatter the gradients, and gather the weights
    all_reduce_links = _find_links(hardware, layout, "all_reduce", slowdown)
    all_reduce_s = 2 * gradient_bytes * _replica_exchange_s(all_reduce_links, layout, trainable)  # scatter, then gather
    if layout.sharding == "none":
        exchange_s = all_reduce_s - _overlapped_s(model, hardware, layout, all_reduce_s, pass_s)
    elif layout.sharding == "optimizer" and getattr(model.question.algorithm, "all_reduce_gradients", False):
        exchange_s = all_reduce_s + weight_bytes * per_byte_s
    if layout.sharding == "full" and layout.pipeline == 1:  # FSDP gathers twice and reduces once in every pass
        fsdp_s = exchange_s + weight_bytes * per_byte_s
        exchange_s = 0.0  # this traffic runs beside the pass, and takes `device_share` of the GPU meanwhile
        pass_s = max(pass_s + getattr(hardware.protocol, "device_share", 0.0) * fsdp_s, fsdp_s)
    num_updated = num_local if layout.sharding == "none" else shard(trainable, layout)
    update_s = model.optimizer_s * num_updated / num_trainable
    # A pipeline adds the passes in which it fills and drains. `Estimates` divides by the result, so it is never 0.
    return (layout.micro_batches + (layout.pipeline - 1) / layout.stages) * pass_s + exchange_s + update_s + 1e-9


def _overlapped_s(model: Model, hardware: Any, layout: Candidate, all_reduce_s: float, pass_s: float) -> float:
    """Return the seconds of the gradients' all-reduce that overlap the last backward pass, which is 2/3 of a pass."""
    may_overlap = layout.pipeline == layout.context == layout.expert == 1
    if not (may_overlap and getattr(model.question.algorithm, "overlap_gradients", False)):
        return 0.0
    return min((1 - getattr(hardware.protocol, "device_share", 0.0)) * all_reduce_s, 2 / 3 * pass_s)


def _in_layers_s(model: Model, network: _Links, layout: Candidate) -> float:
    """Return the seconds of the collectives in all layers of a pass, for each byte of a GPU's hidden states."""
    experts = experts_of(model.question.setup.problem)
    passes = 3 if layout.checkpointing else 2  # forward, backward, and any recomputation
    # Tensor parallelism has two all-reduces, each like two all-gathers of the unsplit states. 0.8 allows for overlap.
    tensor_s = 0.8 * 4 * layout.tensor * _all_gather_s(network, layout.tensor, 1)
    context_s = 2 * _all_to_all_s(network, layout.context, layout.tensor)  # for queries and results; keys are fewer
    if model.question.algorithm.context_attention == "ring":  # keys and values go around, mostly behind attention
        context_s = 0.2 * layout.context * _all_gather_s(network, layout.context, layout.tensor)
    inside, outside, per_host = network
    routing_s = 2 * experts.chosen * _all_to_all_s(network, layout.expert, 1)  # to each of a token's experts, and back
    if model.question.algorithm.expert_dispatch == "per_token":  # a token goes once to each host, and then to each GPU
        hosts = math.ceil(layout.expert / per_host)
        near = min(layout.expert, per_host)  # the group's GPUs in one host
        between_s = _count_reached(hosts, experts.chosen) * (hosts - 1) / hosts / outside
        routing_s = 2 * (between_s + _count_reached(layout.expert, experts.chosen) * (near - 1) / near / inside)
    return passes * (len(model.layers) * (tensor_s + context_s) + experts.layers * routing_s)


def _count_reached(places: int, choices: int) -> float:
    """Return how many different places (hosts or GPUs) are expected among `choices` uniformly random picks."""
    return places * (1 - (1 - 1 / places) ** choices)


def _replica_exchange_s(network: _Links, layout: Candidate, trainable: Count) -> float:
    """Return the seconds in which a GPU gathers or scatters one byte for each of its trainable parameters."""
    dense, of_experts = local(trainable, layout)
    dense_s = dense * _all_gather_s(network, layout.replicas, layout.tensor)
    return dense_s + of_experts * _all_gather_s(network, expert_replicas(layout), layout.expert)


def _sending_s(network: _Links, layout: Candidate, size_bytes: float) -> float:
    """Return the seconds in which a pipeline's slowest link carries a micro-batch's activations of this size."""
    if (ranks := layout.pipeline) == 1:
        return 0.0
    messages = 2 * layout.stages - 1 if ranks == 2 else layout.stages  # of two ranks, gradients take the same link
    return messages * size_bytes * _all_gather_s(network, ranks, layout.replicas * layout.tensor) * ranks / (ranks - 1)


def _all_gather_s(network: _Links, size: int, stride: int) -> float:
    """Return the seconds per byte of an all-gather or a reduce-scatter among `size` ranks that lie `stride` apart."""
    inside, outside, per_host = network
    rate = inside if size * stride <= per_host else min(inside, outside * max(1, per_host // stride))
    return (size - 1) / size / rate


def _all_to_all_s(network: _Links, size: int, stride: int) -> float:
    """Return the seconds per byte of an all-to-all among `size` ranks that lie `stride` apart. No GPU relays bytes."""
    inside, outside, per_host = network
    near = min(size, max(1, per_host // stride))  # the group's GPUs in one host
    return max((near - 1) / inside, (size - near) / outside) / size


def _find_links(hardware: Any, layout: Candidate, kind: str, slowdown: float) -> _Links:
    """Return the rates for a kind of collective among a layout's replicas. Measured rates replace the network's."""
    network = hardware.network
    outside = getattr(network, "bandwidth_bytes_per_s", math.inf)
    inside = getattr(network, "inside_bandwidth_bytes_per_s", outside)
    outside = getattr(network, "device_bytes_per_s", outside)  # if the GPUs of a host share one NIC
    per_host = getattr(network, "devices_per_host", 1)
    measured = getattr(hardware.protocol, "timings", ())
    if near := select_timings(measured, kind, 1, per_host):  # measured within one host
        _, inside = interpolate_timings(near, per_host, math.inf)  # the bus bandwidth of the largest payloads
    if far := select_timings(measured, kind, 2, 2 * per_host):  # measured across hosts
        outside = interpolate_timings(far, layout.replicas, math.inf)[1] / far[0].ranks_per_host
    return _Links(inside, outside / slowdown, per_host)
