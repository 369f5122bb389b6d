"""Sites: closed forms of collectives between them, the place of servers, and settings with unusual meanings."""

from dataclasses import replace

import numpy as np
import pytest
from composed import checked, config, unchecked
from simulated_networks import carried

from hardware.simulated.communication.plan_cache import PlanCache
from harness.errors import UserError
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


SERVER = "algorithm=parameter_server", "problem=digits_mlp", "tracking=none"


def list_outer_links(run, source, target):
    """Return the links between sites or leaves on the route from one rank of a run to another."""
    machine = run.machine
    wires = machine.network.wires(machine.workers_offered)
    (links,) = wires.route(np.array([source]), np.array([target]))
    names = [wires.names[link] for link in links if link >= 0]
    return [name for name in names if name.startswith(("site", "leaf"))]


@pytest.mark.parametrize(
    ("settings", "links"),
    [
        ("hardware=sim_wan", []),
        ("hardware=sim_wan hardware.network.server_site=2", ["site0.up", "site2.down"]),
        ("hardware=sim_wan hardware.network.server_site=1 algorithm.servers_on=own_hosts", ["site0.up", "site1.down"]),
        ("hardware=sim_sites hardware.network.server_site=0", []),
        (
            "hardware=sim_sites hardware.network.server_site=1 algorithm.servers_on=own_hosts",
            ["site0.up", "site1.down"],
        ),
        ("hardware=sim_fat_tree hardware.network.server_leaf=1", ["leaf0.up", "leaf1.down"]),
    ],
)
def test_all_servers_are_at_the_stated_site_with_any_number_of_workers(settings, links):
    run = unchecked(*SERVER, *settings.split(), "algorithm.num_servers=2", "data=streamed")
    for num_workers in (1, 2, 3, 4, 8, 14, 64):
        for server in range(num_workers, num_workers + run.num_servers):
            assert list_outer_links(run.with_workers(num_workers), 0, server) == links


@pytest.mark.parametrize("preset", ["sim_sites", "sim_fat_tree"])
def test_a_site_of_the_servers_own_has_no_worker(preset):
    run = unchecked(*SERVER, f"hardware={preset}")
    for num_workers in (1, 3, 8, 14):
        for worker in range(num_workers):
            assert len(list_outer_links(run.with_workers(num_workers), worker, num_workers)) == 2


def test_a_server_at_the_workers_site_has_a_host_of_its_own():
    run = unchecked(*SERVER, "hardware=sim_sites", "hardware.network.server_site=0", "hardware.num_workers=3")
    assert run.machine.hosts == [0, 0, 0, 1]


def test_servers_on_the_workers_hosts_stay_at_their_sites():
    colocated = "algorithm.servers_on=worker_hosts", "algorithm.num_servers=2"
    run = unchecked(*SERVER, *colocated, "hardware=sim_wan", "hardware.network.server_site=2")
    assert list_outer_links(run, 0, 7) == ["site0.up", "site1.down"]


def test_a_copied_file_without_a_server_site_has_its_server_at_site_0():
    run = unchecked(*SERVER, "hardware=sim_wan", "~hardware.network.server_site", "hardware.num_workers=2")
    assert list_outer_links(run, 1, 2) == ["site1.up", "site0.down"]


def test_a_server_site_that_does_not_exist_is_refused():
    with pytest.raises(UserError, match=r"hardware\.network\.server_site.*from 0 to 2.*3"):
        unchecked(*SERVER, "hardware=sim_wan", "hardware.network.server_site=3")


@pytest.mark.parametrize(("num_workers", "is_noted"), [(3, True), (4, False)])
def test_a_straggler_that_is_a_server_is_noted(num_workers, is_noted):
    slow = "hardware=sim_ethernet", f"hardware.num_workers={num_workers}", "hardware.stragglers={3: 5.0}"
    notes = checked(*SERVER, *slow)[1]
    assert any("hardware.stragglers names rank 3, a server" in note for note in notes) == is_noted
