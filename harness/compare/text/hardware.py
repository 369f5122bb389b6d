"""Says in one sentence what each machine of a comparison is, from the manifests of its runs.

A number in which the runs or their hosts differ becomes a range. The hosts of servers are not counted. Links that no
run can use are left out, and so is what a manifest does not record, such as the bandwidth of a user's own network.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.run import ComparedRun
from harness.compare.text.sentences import join_words
from harness.records.canonical import find_class_name
from harness.terminal.numbers import format_quantity

BIT_RATES = {"Tb/s": 1e12, "Gb/s": 1e9, "Mb/s": 1e6, "kb/s": 1e3, "b/s": 1.0}
CORE_FLOPS_PER_S = 5e11  # a simulated CPU with a higher rate in float32 is more than a core
MOST_GPUS_OF_A_HOST = 16  # as in a DGX-2; a larger `devices_per_host` is the NVLink domain of a rack
NETWORKS = {"SharedCard": "Ethernet", "FatTree": "a fat tree", "Torus": "a torus"}  # by the name of the class


def describe_machines(table: RankingTable) -> list[tuple[str, str]]:
    """Return the label "hardware" with a line for each machine of a table."""
    runs = [run for line in table.lines for run in line.cell.runs]
    return [("hardware", "\n".join(describe_runs(runs)))]


def describe_runs(all_runs: Iterable[ComparedRun]) -> list[str]:
    """Return a sentence for each machine on which some runs trained, the real ones first."""
    runs_by_machine: dict[tuple[str, str, str], list[ComparedRun]] = {}
    for run in all_runs:
        runs_by_machine.setdefault((run.kind, run.machine, _name_processor(run)), []).append(run)
    sentences = []
    for (kind, machine, processor), runs in sorted(runs_by_machine.items()):
        if kind == "real":
            sentences.append(f"{machine} is {_describe_real(runs, processor)}.")
        else:
            sentences.append(f"{machine} simulates {_describe_simulated(runs, processor)}.")
    return sentences


def _get_hardware(run: ComparedRun) -> Mapping[str, Any]:
    return run.config.get("hardware") or {}


def _get_network(run: ComparedRun) -> Mapping[str, Any]:
    return _get_hardware(run).get("network") or {}


def _get_devices_per_host(run: ComparedRun) -> int:
    return _get_network(run).get("devices_per_host") or 1


def _count_ranks(run: ComparedRun) -> int:
    """Return the number of a run's workers and servers together."""
    return run.num_workers + run.summary.get("run/num_servers", 0)


def _list_real_gpus(run: ComparedRun) -> Sequence[Mapping[str, Any]]:
    return run.manifest.get("facts", {}).get("devices") or ()


def _name_processor(run: ComparedRun) -> str:
    """Return what a worker computes on: a noun such as "core" or "NVIDIA H200 GPU", or the name of a real CPU."""
    if run.kind == "real":
        names = sorted({gpu["name"] for gpu in _list_real_gpus(run)})
        if names:
            return f"{join_words(names, 'or')} GPU"
        return run.manifest.get("host", {}).get("cpu") or "an unknown processor"
    hardware = _get_hardware(run)
    compute = hardware.get("compute") or {}
    if compute.get("streams"):
        devices = [compute, *(hardware.get("compute_from_rank") or {}).values()]
        names = [device["gpu"]["name"] for device in devices if device.get("gpu")]
        return f"{join_words(list(dict.fromkeys(names)), 'or')} GPU".strip()
    rates = compute.get("flops_per_s")
    if not isinstance(rates, Mapping) or "float32" not in rates:  # the times of its steps are fixed or measured
        return "worker"
    return "core" if float(rates["float32"]) <= CORE_FLOPS_PER_S else "CPU"


def _describe_real(runs: Sequence[ComparedRun], processor: str) -> str:
    """Return words such as "one host with 2 cores of AMD EPYC"."""
    hosts = [run.manifest.get("num_hosts") or 1 for run in runs]
    if _list_real_gpus(runs[0]):
        processors = _count([len(_list_real_gpus(run)) for run in runs], processor)
    elif max(hosts) > 1:  # a manifest has the cores of only the first host
        processors = f"{_count([run.num_workers for run in runs], 'worker')} on {processor}"
    else:
        cores = [run.manifest.get("host", {}).get("cores_usable") for run in runs]
        processors = f"{_count(cores, 'core')} of {processor}" if all(cores) else processor
    if max(hosts) > 1:
        return f"{_count(hosts, 'host')} with a total of {processors}"
    bandwidth = _span_bandwidths(runs, "bandwidth_bytes_per_s")
    if bandwidth and max(map(_count_ranks, runs)) > 1:
        namespaces = _count([run.num_workers for run in runs], "network namespace")
        return f"one host with {processors}, divided into {namespaces} with links of {bandwidth}"
    return f"one host with {processors}"


def _describe_simulated(runs: Sequence[ComparedRun], processor: str) -> str:
    """Return words such as "8 hosts with one core each, on Ethernet of 10 Gb/s"."""
    memories = [_get_hardware(run).get("memory") or {} for run in runs]
    if all({"sockets", "cores_per_socket"} <= memory.keys() for memory in memories):
        # A model of shared memory is one host with all workers.
        sockets = _count([memory["sockets"] for memory in memories], "socket")
        return f"one host with {sockets} of {_count([memory['cores_per_socket'] for memory in memories], 'core')}"
    hosts = []
    per_host = []
    for run in runs:
        capacity = _get_devices_per_host(run)
        hosts.append(math.ceil(run.num_workers / capacity))
        on_last_host = run.num_workers % capacity or capacity
        per_host += [min(capacity, run.num_workers), on_last_host]
    shared_cores = [_get_hardware(run).get("cores") for run in runs]
    if all(shared_cores):
        processors = ("a total of " if max(hosts) > 1 else "") + _count(shared_cores, "core")
    else:
        processors = _count(per_host, processor) + (" each" if max(hosts) > 1 else "")
    are_racks = processor.endswith("GPU") and min(map(_get_devices_per_host, runs)) > MOST_GPUS_OF_A_HOST
    words = f"{_count(hosts, 'rack' if are_racks else 'host')} with {processors}"
    if all(_count_ranks(run) <= _get_devices_per_host(run) for run in runs):
        return words
    return words + _describe_network(runs, hosts)


def _describe_network(runs: Sequence[ComparedRun], hosts: Sequence[int]) -> str:
    """Return the clauses on the network between the simulated hosts, each after a comma."""
    network = _get_network(runs[0])
    kind = find_class_name(network)
    bandwidth = _span_bandwidths(runs, "bandwidth_bytes_per_s")
    if kind == "Edges":
        cables = [edge[-1] for run in runs for edge in _get_network(run).get("edges", ())]
        bandwidth = _span(map(float, cables), _format_bandwidth)
    if not bandwidth:
        return ""
    clauses = f", on {_name_network(runs)} of {bandwidth}"
    if kind in ("Rails", "Sites") and network.get("devices_per_host") != 1:
        clauses += " for each worker"
    if kind == "Sites":
        sizes = [_get_network(run).get("hosts_per_site") or 1 for run in runs]
        sites = [math.ceil(num_hosts / size) for num_hosts, size in zip(hosts, sizes, strict=True)]
        if max(sites) > 1 or any(_count_ranks(run) > run.num_workers for run in runs):  # servers may have a site
            links = _span_bandwidths(runs, "site_bandwidth_bytes_per_s")
            clauses += f", in {_count(sites, 'site')} with links of {links}"
    if kind == "Star" and max(hosts) > 1:
        uplinks = []
        for run in runs:
            uplinks += _get_network(run).get("up_bytes_per_s", ())[: run.num_workers]  # workers take the sites in turn
        clauses += f", in sites with uplinks of {_span(map(float, uplinks), _format_bandwidth)}"
    return clauses


def _name_network(runs: Sequence[ComparedRun]) -> str:
    """Return the kind of the runs' simulated network, such as "Ethernet" or "a ring"."""
    kind = find_class_name(_get_network(runs[0]))
    if kind == "Switch" and find_class_name(_get_hardware(runs[0]).get("protocol") or {}) == "Gloo":
        return "Ethernet"
    if kind == "Torus" and all(len(_get_network(run).get("shape", ())) == 1 for run in runs):
        return "a ring"
    return NETWORKS.get(kind, "a network")


def _span_bandwidths(runs: Sequence[ComparedRun], setting: str) -> str:
    """Return the range of a bandwidth of the runs' networks; "" if they have no such setting."""
    rates = [_get_network(run).get(setting) for run in runs]
    return _span([float(rate) for rate in rates if rate], _format_bandwidth)


def _format_bandwidth(bytes_per_s: float) -> str:
    return format_quantity(8 * bytes_per_s, BIT_RATES) if math.isfinite(bytes_per_s) else "unlimited speed"


def _count(numbers: Sequence[Any], noun: str) -> str:
    """Return the range of some counts with their noun.

    >>> _count([1], "host"), _count([8, 1, 2], "host"), _count([1024], "GPU")
    ('one host', '1 to 8 hosts', '1,024 GPUs')
    """
    return f"one {noun}" if max(numbers) == 1 else f"{_span(numbers, '{:,}'.format)} {noun}s"


def _span(values: Iterable[float], format_end: Callable[[float], str]) -> str:
    """Return the lowest and the highest value, or one of them if they read the same; "" if there are none."""
    ordered = sorted(values)
    return " to ".join(dict.fromkeys(map(format_end, ordered[:1] + ordered[-1:])))
