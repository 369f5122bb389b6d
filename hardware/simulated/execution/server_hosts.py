"""Puts simulated servers on the CPUs of hosts, for `algorithm.servers_on`. Each gets one core."""

import sys
from dataclasses import replace

from hardware.simulated.costs.compute import Compute, Roofline
from hardware.simulated.devices.mixed import device_of
from hardware.simulated.execution.description import Description
from hardware.simulated.network.server_hosts import WithServers


def move_servers[Described: Description](hardware: Described, servers: range, have_own_hosts: bool) -> Described:
    """Return the hardware with these ranks on the CPUs of hosts. Ranks that share memory stay on their machine."""
    if hardware.memory is not None:
        return hardware
    inner = hardware.network
    network = WithServers(inner.background, inner.changes, inner, servers, have_own_hosts)
    compute_from_rank = dict(hardware.compute_from_rank)
    if hardware.has_gpus:
        gpu_of_rank = network.find_devices(hardware.workers_offered).tolist()  # the GPU whose links each rank uses
        for rank in range(servers.start, hardware.workers_offered):  # later ranks would inherit a server's entry
            gpu = device_of(gpu_of_rank[rank], hardware.compute, hardware.compute_from_rank)
            compute_from_rank[rank] = _describe_host_core(gpu) if rank in servers else gpu
    return replace(hardware, network=network, compute_from_rank=compute_from_rank)


def _describe_host_core(device: Compute) -> Compute:
    """Return one core of a GPU's host, or the device itself if its file describes no host.

    The core is modelled with streams like a GPU, so that its messages take the routes of a cluster of GPUs. Its tensors
    are in the host's memory already, so its copies to the host get the highest possible rate, and take no time.
    """
    if not isinstance(device, Roofline) or device.gpu is None:
        return device
    peak = device.gpu.host_flops_per_s
    return Roofline(
        jitter=device.jitter,
        streams=True,
        flops_per_s={"float16": peak, "bfloat16": peak, "float32": peak, "float64": peak / 2},
        memory_bytes_per_s=device.gpu.host_memory_bytes_per_s,
        operator_overhead_s=device.operator_overhead_s,
        nonzero_s=None,
        gpu=replace(device.gpu, pageable_bytes_per_s=sys.float_info.max),
    )
