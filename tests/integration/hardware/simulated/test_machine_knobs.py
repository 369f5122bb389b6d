"""Every number of every preset of a simulated machine matters: change it, and the virtual times change."""

import functools
from contextlib import suppress
from itertools import product

import composed
import pytest
import torch
import torch.distributed as dist
from omegaconf import OmegaConf
from simulated_ranks import program
from torch._subclasses import FakeTensorMode

from harness.settings.build import build

# but for the one whose numbers are in a calibration, and which has the same settings
PRESETS = [name for name in composed.options("hardware") if name.startswith("sim_") and name != "sim_here"]
SPECIAL = {  # values that are not numbers to be doubled
    "compute.jitter": "lognormal(0.2)",
    "compute.streams": lambda before: not before,
    "compute.matmul_precision": "float16",
    "compute.switch_efficiency": lambda before: None,  # the protocol's refers to it: test_simulated_machine
    "compute.attention_efficiency": 0.01,
    "compute.operator_launch_s": {"mm": 1e-3},
    "compute.operator_efficiency": {"mm": 0.01},
    "compute.operator_row_s": {"elementwise": 1e-6},
    "compute.operator_byte_s": {"mm": 1e-9},
    "compute.cached_bytes_per_s": {1e9: 1e6},
    "compute.host_bytes_per_s": 1e6,
    "compute.own_phase_s": {"fsdp": 1e-3},
    "protocol.algorithms": {"all_reduce": "halving_doubling"},
    "protocol.segment_bytes": 1_000,  # small enough that latency shows
    "protocol.segments": lambda before: 2 * before + 1,
    "protocol.ramp_s": 0.0,
    "protocol.in_flight": 1,
    "protocol.efficiency": 0.25,
    "protocol.rendezvous": lambda before: not before,
    "protocol.window_bytes": 1_000,
    "protocol.first_window_bytes": 1_000,
    "protocol.buffer_bytes": lambda before: 0.0 if before else 1e6,
    "protocol.core_share": 0.5,
    "protocol.message_share": 0.5,
    "protocol.own_setup_s": {"all_reduce": 1e-3},
    "protocol.own_byte_s": {"all_reduce": 1e-9},
    "protocol.tree_below_bytes": 0.0,
    "protocol.rings_above_bytes": 0.0,
    "protocol.ll_below_bytes": 0.0,
    "protocol.ll128_below_bytes": 0.0,
    "network.shape": lambda before: [2, 8] if len(before) == 2 else None,
    "network.inside_per_device": lambda before: not before,
    "cores": 1,
    "stragglers": {1: 2.0},
    "slowdowns": {1: {1e-5: 2.0}},
    "deaths": {1: 1e-4},
}
ELSEWHERE = {"num_workers", "memory", "nonzero_s", "_target_"}  # or below
ELSEWHERE |= {
    "collapse",
    "memory_bytes",
    "peak_flops_per_s",
}  # of tensors without values: test_collapse, test_predictions
ELSEWHERE |= {"link_bytes_per_s"}  # which other settings refer to: test_simulated_machine
ELSEWHERE |= {"gpu"}  # of scripts for GPUs: test_gpu_scripts
ELSEWHERE |= {"slice_s"}  # of workers with a background activity: test_simulated_gloo
ELSEWHERE |= {"device_share"}  # of computing beside a collective: test_simulated_streams
ELSEWHERE |= {"values_on"}  # changes no virtual time: test_real_values
ELSEWHERE |= {"kernels", "fused"}  # of the kernels of a GPU: test_gpu_costs
ELSEWHERE |= {"link_ramp_s"}  # which the protocol's ramp_s refers to
ELSEWHERE |= {"compute_from_rank"}  # of mixed clusters: test_plan
ELSEWHERE |= {"replay_equal_work"}  # changes no virtual time: test_replay
ELSEWHERE |= {"tf32"}  # of float32 matmuls on GPUs: test_gpu_feeding
ELSEWHERE |= {"server_site", "server_leaf"}  # of runs with servers: test_sites
WITHOUT_EFFECT = {  # where a preset says so, or has only one of the two things the number tells apart
    ("sim_dgx", "protocol.buffer_bytes"): "these messages pass through the host: test_simulated_nccl",
    ("sim_pcie_rtx4090", "protocol.inside_overhead_s.LL128"): "for the two GPUs of a host Simple is always faster",
    ("sim_ring", "network.shape"): "one dimension",
    ("sim_netns4", "protocol.segment_bytes"): "links without latency",
    ("sim_netns4", "protocol.window_bytes"): "links without latency",
    ("sim_netns4", "protocol.first_window_bytes"): "links without latency",
}
WITHOUT_EFFECT["sim_sites", "protocol.buffer_bytes"] = WITHOUT_EFFECT["sim_dgx", "protocol.buffer_bytes"]
PCIE = [name for name in PRESETS if name.startswith("sim_pcie")]
for name, reason in {
    "protocol.buffer_bytes": WITHOUT_EFFECT["sim_dgx", "protocol.buffer_bytes"],
    "protocol.switch_efficiency": "no NVSwitch",
    "protocol.switch_s": "no NVSwitch",
    "protocol.ramp_s": "links that run at their rate at once",
}.items():
    WITHOUT_EFFECT |= {(preset, name): reason for preset in PCIE}
for name in ("protocol.buffer_bytes", "protocol.switch_efficiency", "protocol.switch_s"):
    WITHOUT_EFFECT["sim_gpu_ethernet", name] = WITHOUT_EFFECT["sim_pcie_t4", name]
for name in ("protocol.tree_below_bytes", "protocol.rings_above_bytes"):
    WITHOUT_EFFECT["sim_gpu_ethernet", name] = "two hosts all-reduce in two levels at every size"


def leaves(node, path=""):
    """Dotted keys of all settings, those of a list or of a mapping by name too."""
    for key, value in node.items():
        name = f"{path}{key}"
        if key in ELSEWHERE or key in ("background", "changes"):
            continue
        if not OmegaConf.is_config(value) or (name in SPECIAL and not (OmegaConf.is_dict(value) and value)):
            yield name
        elif OmegaConf.is_list(value):
            yield from (f"{name}[{i}]" for i in range(len(value)))
        else:
            yield from leaves(value, f"{name}.")


def changed(node, name):
    """The setting with another value; None if there is none."""
    before = OmegaConf.select(node, name)
    if name in SPECIAL:
        special = SPECIAL[name]
        return special(before) if callable(special) else special
    if OmegaConf.is_list(before):  # an edge
        return [*before[:2], *(2 * number for number in before[2:])]
    if "efficiency" in name or "bytes_per_s" in name:
        return 0.01 * before
    if "flops_per_s" in name:  # no more than the data sheet's
        return 0.5 * before
    return 2 * before or 1e-3  # what a preset leaves out counts as well


def compute():
    with torch.profiler.record_function("FSDP::phase"):
        torch.ones(9, requires_grad=True).mul(2).sum().backward()  # first: the host is seen
    images = torch.conv1d(torch.ones(2, 1, 1), torch.ones(1, 1, 1, requires_grad=True))
    torch.nn.functional.batch_norm(images, None, None, training=True).sum().backward()
    for dtype in (torch.float16, torch.bfloat16, torch.float32, torch.float64):
        try:
            torch.mm(*torch.ones(2, 4096, 4096, dtype=dtype))
            torch.ones(200_000, dtype=dtype).mul_(2)
        except ValueError:
            continue  # a precision that the device has no peak for
    with suppress(ValueError):
        eighths, scale = torch.ones(2, 4096, 4096).to(torch.float8_e4m3fn), torch.ones(())
        torch._scaled_mm(eighths[0], eighths[1].t(), scale, scale, out_dtype=torch.bfloat16)
    torch.conv2d(torch.ones(64, 512, 32, 32), torch.ones(512, 512, 3, 3))  # of tf32, where there is that
    torch.ops.aten._scaled_dot_product_flash_attention_for_cpu(*torch.ones(3, 1, 8, 2048, 64))


def body(worker):
    """Computes in every precision, bound by flops and by memory, back and forth; collectives; messages across."""
    worker._place.dealt(1)
    worker.barrier()
    with FakeTensorMode():
        compute()
    for elements in (10, 2_000, 20_000, 1_200_000):
        dist.all_reduce(torch.ones(elements))
    for work in [dist.all_reduce(torch.ones(10), async_op=True) for _ in range(3)]:
        work.wait()
    dist.broadcast(torch.ones(3_000), 0)
    dist.broadcast(torch.ones(300_000), 0)  # in several slices
    far = (worker.rank + worker.num_workers // 2) % worker.num_workers
    works = [dist.isend(torch.ones(50_000), far), dist.irecv(torch.ones(50_000), far)]
    torch.ones(9).mul_(2)  # beside the messages
    for work in works:
        work.wait()
    pair = dist.new_group([0, 1])  # in one host, if that has several ranks
    if worker.rank < 2:
        dist.all_reduce(torch.ones(1_200_000), group=pair)
        (dist.recv if worker.rank else dist.send)(torch.ones(10), 1 - worker.rank)  # one only sends


def times(node):
    """When each rank finished, in virtual seconds; of a run that failed, why. Half the machine, then all of it."""
    for num_workers in (node.num_workers // 2, node.num_workers):
        node.num_workers = num_workers
        done = build(node, "hardware").execute(program(body), lambda samples: None)
        yield str(done.failure) if done.failure else [report.finish_s for report in done.workers]


def moved(node, usual):
    """Whether half the machine or all of it takes another time than usual."""
    return any(each != before for each, before in zip(times(node), usual, strict=False))


PARTS = ("compute", "protocol", "network", "others")
CHOSEN = [*product(["sim_ethernet", "sim_dgx"], PARTS)]  # a CPU with gloo, a GPU with NCCL
CHOSEN += product(["sim_cpu", "sim_numa2", "sim_edges", "sim_wan"], ["network"])


def part_of(name):
    return next((part for part in PARTS if name.startswith(f"{part}.")), "others")


@pytest.mark.slow(except_for=["sim_numa2-network"])
@pytest.mark.parametrize(("preset", "part"), [*product(PRESETS, PARTS)])
def test_every_setting_changes_the_simulated_time(preset, part):
    def fresh():
        node = composed.node(f"hardware/{preset}")
        OmegaConf.update(node, "num_workers", node.num_workers or 4)
        if preset in PCIE and part in ("protocol", "network"):  # one host uses no link between hosts
            node.num_workers = 2 * node.network.devices_per_host
        if preset == "sim_sites":  # one site of two hosts is sim_dgx
            node.num_workers, node.network.hosts_per_site = 32 if part == "network" else 16, 2
        if preset == "sim_netns4":  # its own core is a calibration's, as that of sim_here
            node.compute = composed.node("hardware/sim_cpu").compute
        return node

    usual, still = [*times(fresh())], []
    for name in [name for name in leaves(fresh()) if part_of(name) == part]:
        node = fresh()
        value = changed(node, name)
        if value is None or (preset, name) in WITHOUT_EFFECT:
            continue
        OmegaConf.update(node, name, value, merge=False)
        if not moved(node, usual):
            still.append(name)
    assert not still


@pytest.mark.slow(except_for=["sim_numa2-changes"])
@pytest.mark.parametrize(
    ("preset", "knob"),
    [*product(PRESETS, ["background", "changes"])],
)
def test_link_changes_affect_the_simulated_time(preset, knob):
    node = composed.node(f"hardware/{preset}")
    hardware = build(node, "hardware")
    wires = hardware.network.wires(hardware.workers_offered)
    capacity = dict(zip(wires.names, wires.bandwidth_bytes_per_s.tolist(), strict=True))
    usual = [*times(node)]
    links = build(node, "hardware").execute(program(body), lambda samples: None).facts["links"]
    used = next(name for name in links if name in capacity)  # GPUs also have links for messages through the host
    value = 0.99 * capacity[used] if knob == "background" else {0.0: 0.01}
    node.network[knob] = {used: value}
    assert moved(node, usual)


@pytest.mark.slow
def test_every_shared_memory_setting_changes_the_simulated_time():
    @functools.cache
    def run_s(*overrides):
        problem = ["problem=svm", "problem.synthetic_samples=100", "budget.epochs=2", "tracking=none"]
        done = composed.execution("algorithm=hogwild", "hardware=sim_numa2", *problem, *overrides)
        return done.run_s

    node, lockings = composed.node("hardware/sim_numa2"), {"atomic_s": "atomic", "wake_s": "global_mutex"}
    lockings |= dict.fromkeys(("sleep_s", "doze_s", "futex_s", "lock_s"), "global_mutex")
    lockings |= {"outstanding_atomics": "atomic", "spin_s": "global_spin", "yield_s": "global_spin"}
    numbers = {f"memory.{name}": value for name, value in node.memory.items() if type(value) in (int, float)}
    numbers["compute.nonzero_s"] = node.compute.nonzero_s

    def moves(name, value):
        how = [f"algorithm.locking={lockings.get(name.removeprefix('memory.'), 'none')}"]
        how += ["data.order=storage"] * (name == "memory.sequential_rows")
        how += ["hardware.memory.cache_bytes=4096"] * ("cache" in name)  # which holds no model
        how += ["hardware.memory.shared_cache_bytes=64"] * name.endswith("_memory_s")  # else it holds the model
        slow = name == "memory.local_bytes_per_s"  # of which rows of another socket are slower by the difference
        how += ["hardware.memory.remote_bytes_per_s=1e7"] * slow
        how += ["hardware.memory.spin_s=1e-7"] * (name == "memory.yield_s")
        how += ["hardware.memory.pin_policy=siblings"] * (name == "memory.siblings_throughput")
        other = {"memory.remote_bytes_per_s": 0.01, "memory.spin_s": 0.01, "memory.remote_memory_s": 2}
        other |= {"memory.shared_cache_bytes": 0, "memory.threads_per_core": 0.5, "memory.siblings_throughput": 0.5}
        factor = other.get(name, 0.5 if value < 1 else 2)
        return run_s(*how, f"hardware.{name}={type(value)(factor * value)}") != run_s(*how)

    still = [name for name, value in numbers.items() if not moves(name, value)]
    # four workers need no more cores, and sit on the second threads of none
    assert still == ["memory.cores_per_socket", "memory.threads_per_core"]
    assert run_s("hardware.memory.pin_policy=siblings") != run_s("hardware.memory.pin_policy=fill")
    assert run_s("hardware.memory.migrates=false") != run_s()
    local = "hardware.memory.memory_policy=first_touch"
    assert run_s("hardware.memory.pin_policy=fill", local) < run_s(local)  # all on one socket, nothing crosses
    assert len({run_s(f"hardware.memory.memory_policy={policy}") for policy in ("interleave", "bind:1")}) == 2
