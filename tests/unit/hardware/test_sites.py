"""Sites: closed forms of collectives between them, and settings whose meaning differs between topologies."""

from dataclasses import replace

import numpy as np
import pytest
from composed import checked, config
from simulated_networks import carried

from hardware.simulated.communication.plan_cache import PlanCache
from harness.settings.build import build

PAYLOAD = 1e9


def hardware(*overrides):
    return build(config(*overrides).hardware, "hardware")


def taken_s(machine, kind, ranks, num_ranks):
    plan = PlanCache(machine.network, num_ranks).get(machine.protocol, kind, PAYLOAD, 0, None, np.array(ranks))
    (ends,), _ = carried(machine.network, num_ranks, [(0.0, plan, ranks)])
    return ends.max()


@pytest.mark.parametrize(("kind", "halves"), [("all_reduce", 2), ("all_gather", 1), ("reduce_scatter", 1)])
@pytest.mark.parametrize(("hosts_per_site", "ranks"), [(1, range(32)), (2, range(64)), (1, range(3, 32, 8))])
def test_the_time_of_a_collective_across_four_sites_matches_its_closed_form(kind, halves, hosts_per_site, ranks):
    machine = hardware("hardware=sim_sites", f"hardware.network.hosts_per_site={hosts_per_site}")
    expected_s = halves * 3 * (PAYLOAD / 4 / 1.25e8 / 0.93 + 0.01)
    # the levels inside a site are over a thousand times as fast
    assert taken_s(machine, kind, [*ranks], 32 * hosts_per_site) == pytest.approx(expected_s, rel=2e-3)


def test_sites_of_unequal_size_send_no_more_data_between_them():
    taken = taken_s(hardware("hardware=sim_sites"), "all_reduce", [*range(28)], 28)
    assert taken == pytest.approx(6 * (PAYLOAD / 4 / 1.25e8 / 0.93 + 0.01), rel=5e-3)  # 7 ranks send to one first


def test_latency_does_not_limit_a_broadcast_on_a_fast_link():
    machine = hardware("hardware=sim_sites", "hardware.network.site_bandwidth_bytes_per_s=2e9")
    # three hops fill the chain, each in a latency and a slice
    assert taken_s(machine, "broadcast", [0, 8, 16, 24], 32) == pytest.approx(PAYLOAD / 2e9 / 0.93 + 0.035, rel=0.01)


@pytest.mark.parametrize("kind", ["all_reduce", "all_gather"])
def test_a_collective_inside_one_site_takes_as_long_as_on_sim_dgx(kind):
    sites, dgx = hardware("hardware=sim_sites", "hardware.network.hosts_per_site=2"), hardware("hardware=sim_dgx")
    assert taken_s(sites, kind, [*range(16, 32)], 64) == taken_s(dgx, kind, [*range(16)], 16)


def test_each_gpu_of_sim_edges_has_the_bandwidth_inside_its_host():
    inside = "devices_per_host=8", "inside_latency_s=0", "inside_bandwidth_bytes_per_s=3.708e11"
    gpus = "hardware=sim_edges", "hardware/compute=h100", "hardware/protocol=nccl"
    edges = hardware(*gpus, *(f"hardware.network.{each}" for each in inside))
    dgx_s = taken_s(hardware("hardware=sim_dgx"), "all_gather", [*range(8)], 8)
    assert taken_s(edges, "all_gather", [*range(8)], 8) == pytest.approx(dgx_s)
    shared = replace(edges, network=replace(edges.network, inside_per_device=False))  # as in a copy of an earlier file
    assert taken_s(shared, "all_gather", [*range(8)], 8) > 7 * dgx_s
    assert "shared by the 8 workers" in shared.network.unusual_meanings["inside_bandwidth_bytes_per_s"]


def test_a_network_setting_with_an_unusual_meaning_is_noted_only_if_the_user_set_it(monkeypatch):
    run = "algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_fat_tree", "tracking=none"
    assert not [each for each in checked(*run)[1] if "latency_s" in each]
    monkeypatch.setattr("harness.settings.invocation.Invocation.overrides", ["hardware.network.latency_s=1e-3"])
    assert [
        each for each in checked(*run)[1] if each.startswith("hardware.network.latency_s is the latency of one cable")
    ]
