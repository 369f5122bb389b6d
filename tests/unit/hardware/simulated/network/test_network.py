"""Flows on shared links: exact cases, random plans on random topologies, and the shortcut against the solver."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from simulated_networks import ALPHA, BANDWIDTH, ETHERNET, QUIET, carried

from hardware.simulated.network import links as links_module
from hardware.simulated.network import plans
from hardware.simulated.network.plans import Plan, step
from hardware.simulated.network.topologies import Edges, FatTree, Rails, Star, Switch, Torus
from harness.errors import UserError


def messages(network, num_devices, rows):
    """End of messages (begin in s, source, destination, bytes)."""
    jobs = [(begin_s, plans.message(float(payload)), [a, b]) for begin_s, a, b, payload in rows]
    return [float(end[1]) for end in carried(network, num_devices, jobs)[0]]


def edges(*rows, **options):
    whole = {"devices_per_host": 1, "inside_latency_s": 0.0, "inside_bandwidth_bytes_per_s": 1e12} | QUIET | options
    return Edges(**whole, edges=[list(row) for row in rows])


def test_flows_in_a_parking_lot_topology_share_links_max_min_fairly():
    """host0 - host1 is link 1, host1 - host2 link 2: f0 takes both."""
    network = edges(("host0", "host1", 0.0, 1e6), ("host1", "host2", 0.0, 2e6))
    ends = messages(network, 3, [(0, 0, 2, 1e6), (0, 0, 1, 1e6), (0, 1, 2, 1e6)])
    assert ends == pytest.approx([2.0, 2.0, 2 / 3], rel=1e-9)


def test_incast_flows_share_the_receivers_link_equally():
    network = Switch(**QUIET, latency_s=0.0, bandwidth_bytes_per_s=1e6)
    assert messages(network, 8, [(0, i, 0, 1e6) for i in range(1, 8)]) == pytest.approx([7.0] * 7, rel=1e-9)


def test_flows_that_join_a_shared_uplink_later_slow_the_earlier_ones():
    network = edges(("host0", "switch", 0.0, 1e6), *((f"host{i}", "switch", 0.0, 1e9) for i in range(1, 5)))
    ends = messages(network, 5, [(float(i), 0, 1 + i, 2e6) for i in range(4)])
    assert ends == pytest.approx([11 / 3, 20 / 3, 23 / 3, 8.0], rel=1e-9)


def test_the_latency_comes_after_the_last_byte_has_left():
    assert messages(Switch(**QUIET, latency_s=0.5, bandwidth_bytes_per_s=8.0), 2, [(1.0, 0, 1, 8)]) == [2.5]


@pytest.mark.parametrize("shortcuts", [True, False])
@pytest.mark.parametrize(
    ("num_ranks", "payload_bytes", "seconds"),
    [(8, 1e8, 0.140700), (64, 1e8, 0.163800), (256, 1e8, 0.184875), (8, 1e3, 0.000701), (256, 1e3, 0.025502)],
)
def test_the_ring_agrees_with_simgrid(num_ranks, payload_bytes, seconds, shortcuts):
    """SimGrid 4.1, model CM02 without corrections, 10 Gb/s, 50 us; it printed six decimals, the last one off by one."""
    jobs = [(0.0, plans.ring_all_reduce(num_ranks, payload_bytes), range(num_ranks))]
    ((ends,), _) = carried(ETHERNET, num_ranks, jobs, shortcuts)
    assert ends == pytest.approx(seconds, abs=2e-6)


def test_one_slow_host_slows_the_ring_as_in_simgrid():
    slow = {"host3.up": {0.0: 0.1}, "host3.down": {0.0: 0.1}}
    network = Switch({}, slow, ALPHA, BANDWIDTH)
    ((ends,), _) = carried(network, 8, [(0.0, plans.ring_all_reduce(8, 1e8), range(8))])
    assert max(ends) == pytest.approx(1.400700, abs=2e-6)


@pytest.mark.parametrize(("depth", "expected"), [(1, 4 * 1.5), (2, 3.0 + 1.5 - 0.5 + 0.5), (8, 4.5)])
def test_more_rounds_in_flight_hide_latency(depth, expected):
    """Four steps of 1 s and 0.5 s latency around a ring."""
    ring = plans.ring_all_reduce(3, 24.0).rounds[0]
    plan = Plan(3, (ring,), depth)
    network = Switch(**QUIET, latency_s=0.5, bandwidth_bytes_per_s=8.0)
    for shortcuts in (True, False):
        ((ends,), _) = carried(network, 3, [(0.0, plan, range(3))], shortcuts)
        assert ends.tolist() == [expected] * 3


def test_setup_overhead_and_efficiency_add_to_the_time_of_a_message():
    message = plans.message(8.0)
    plan = Plan(2, message.rounds, setup_s=1.0, overhead_s=0.25, efficiency=0.5)
    network = Switch(**QUIET, latency_s=0.5, bandwidth_bytes_per_s=8.0)
    ((ends,), links) = carried(network, 2, [(0.0, plan, [0, 1])])
    assert ends.tolist() == [1.0 + 2.0 + 0.75] * 2
    assert vars(links.traffic()["host0.up"]) == {"payload_bytes": 8.0, "wire_bytes": 16.0, "busy_s": 2.0, "load_s": 2.0}


def test_ranks_without_transfers_end_at_once():
    ((ends,), _) = carried(ETHERNET, 3, [(2.0, Plan(3, (), setup_s=0.5), range(3))])
    assert ends.tolist() == [2.5] * 3
    network = Switch(**QUIET, latency_s=0.5, bandwidth_bytes_per_s=8.0)
    ((ends,), _) = carried(network, 3, [(0.0, Plan(3, ((step([(0, 1, 8.0)]), 1),)), range(3))])
    assert ends.tolist() == [1.5, 1.5, 0.0]


def test_transfers_get_the_bandwidth_that_background_traffic_leaves():
    network = Switch({"host1.down": 6.0}, {}, 0.0, 8.0)
    assert messages(network, 3, [(0, 0, 1, 8), (0, 0, 2, 8)]) == pytest.approx([4.0, 8 / 6], rel=1e-9)


def test_a_link_slows_breaks_and_recovers():
    network = Switch({}, {"host0.up": {1.0: 0.5, 3.0: 0.0, 10.0: 1.0}}, 0.0, 8.0)
    assert messages(network, 2, [(0, 0, 1, 24), (20, 0, 1, 8)]) == [11.0, 21.0]


def test_a_broken_link_carries_nothing():
    (end,) = messages(Switch({}, {"host0.up": {0.0: 0.0}}, 0.0, 8.0), 2, [(0, 0, 1, 8)])
    assert np.isnan(end)


@pytest.mark.parametrize(
    ("network", "source", "destination", "names", "latency_s"),
    [
        (Torus(**QUIET, shape=[5], latency_s=1.0, bandwidth_bytes_per_s=1.0), 0, 2, ["host0.0+", "host1.0+"], 2.0),
        (Torus(**QUIET, shape=[5], latency_s=1.0, bandwidth_bytes_per_s=1.0), 0, 3, ["host0.0-", "host4.0-"], 2.0),
        (
            Torus(**QUIET, shape=[2, 3], latency_s=1.0, bandwidth_bytes_per_s=1.0),
            1,
            3,
            ["host1.0+", "host4.1-"],
            2.0,
        ),
        (FatTree(**QUIET, hosts_per_leaf=2, latency_s=1.0, bandwidth_bytes_per_s=1.0, oversubscription=2.0), 0, 1,
         ["host0.up", "host1.down"], 2.0),
        (FatTree(**QUIET, hosts_per_leaf=2, latency_s=1.0, bandwidth_bytes_per_s=1.0, oversubscription=2.0), 0, 3,
         ["host0.up", "leaf0.up", "leaf1.down", "host3.down"], 4.0),
        (Rails({}, {}, 2, 1.0, 1.0, 10.0, 1.0), 0, 1, ["device0.out", "device1.in"], 1.0),
        (Rails({}, {}, 2, 1.0, 1.0, 10.0, 1.0), 0, 2, ["card0.up", "card2.down"], 10.0),
        (Rails({}, {}, 2, 1.0, 1.0, 10.0, 1.0), 0, 3, ["device0.out", "device1.in", "card1.up", "card3.down"], 11.0),
        (Star({}, {}, [1.0, 1.0], [2.0, 2.0], [5.0, 7.0], 1.0, 9.0), 0, 2, ["host0.up", "host2.down"], 2.0),
        (Star({}, {}, [1.0, 1.0], [2.0, 2.0], [5.0, 7.0], 1.0, 9.0), 0, 3,
         ["host0.up", "site0.up", "site1.down", "host3.down"], 14.0),
        (edges(("host0", "a", 1.0, 1.0), ("a", "host1", 1.0, 1.0), ("host0", "host1", 3.0, 1.0)), 0, 1,
         ["host0-a", "a-host1"], 2.0),
        (edges(("host0", "host1", 3.0, 1.0), devices_per_host=2, inside_latency_s=0.5), 0, 1, ["host0"], 0.5),
        (edges(("host0", "host1", 3.0, 1.0), devices_per_host=2, inside_latency_s=0.5), 1, 2, ["host0-host1"], 3.0),
    ],
)  # fmt: skip
def test_routes_match_the_expected_links(network, source, destination, names, latency_s):
    wires = network.wires(4)
    (route,) = wires.route(np.array([source]), np.array([destination])).tolist()
    assert [wires.names[link] for link in route if link >= 0] == names
    assert sum(wires.latency_s[link] for link in route if link >= 0) == latency_s


@pytest.mark.parametrize(
    ("network", "words"),
    [
        (Switch({"host9.up": 1.0}, {}, 0.0, 8.0), "background.*host9.up"),
        (Switch({}, {"leaf0.up": {1.0: 0.5}}, 0.0, 8.0), "changes must name links"),
        (Switch({"host0.up": 8.0}, {}, 0.0, 8.0), r"background.host0.up"),
        (Torus({}, {}, [3], 0.0, 8.0), r"shape.*4.*\[3\]"),
    ],
)
def test_invalid_networks_are_refused(network, words):
    with pytest.raises(UserError, match=words):
        network.check(4)


def test_hosts_without_a_route_are_refused_before_the_run():
    network = edges(("host0", "a", 0.0, 1.0), ("a", "host1", 0.0, 1.0), devices_per_host=2)
    network.check(4)
    words = "no route from host0 to host2 for 5 ranks"
    with pytest.raises(UserError, match=words):
        network.check(5)


@settings(max_examples=60, deadline=None)
@given(
    st.integers(2, 8),
    st.integers(1, 3),
    st.sampled_from([0.0, 1e3, 1e7]),
    st.lists(st.tuples(st.floats(0.0, 0.05), st.integers(0, 7), st.integers(1, 7)), max_size=3),
)
def test_the_lockstep_shortcut_matches_the_solver(num_ranks, depth, payload_bytes, interruptions):
    ring = Plan(num_ranks, plans.ring_all_reduce(num_ranks, payload_bytes).rounds, depth)
    jobs = [(0.001, ring, range(num_ranks))]
    jobs += [(begin_s, plans.message(1e6), [a, (a + ahead) % 8]) for begin_s, a, ahead in interruptions]
    fast, fast_links = carried(ETHERNET, 8, jobs)
    slow, slow_links = carried(ETHERNET, 8, jobs, shortcuts=False)
    for one, other in zip(fast, slow, strict=True):
        assert one == pytest.approx(other, rel=1e-9)
    for name, traffic in fast_links.traffic().items():
        assert vars(traffic) == pytest.approx(vars(slow_links.traffic()[name]), rel=1e-9)


def test_a_lone_plan_of_many_ranks_skips_the_solver():
    num_ranks = 16_384
    jobs = [(0.0, plans.ring_all_reduce(num_ranks, 1e8), range(num_ranks))]
    ((ends,), _) = carried(ETHERNET, num_ranks, jobs)  # the solver would take minutes
    assert ends == pytest.approx(2 * (num_ranks - 1) * (ALPHA + 1e8 / num_ranks / BANDWIDTH), rel=1e-9)


@pytest.mark.slow
def test_programs_are_freed_while_others_are_in_flight(monkeypatch):
    """The state stays small though the links never rest, and no plan under way is lost."""
    rng, num_messages = np.random.default_rng(0), 2_000
    network = FatTree(**QUIET, hosts_per_leaf=2, latency_s=1e-5, bandwidth_bytes_per_s=1e9, oversubscription=2.0)
    long = plans.pipelined(plans.ring_all_reduce(6, 1e9), 4, 2)
    jobs = [(0.3, long, range(6))]
    for number in range(num_messages):
        ends = rng.choice(8, 2, replace=False).tolist()
        jobs.append((rng.uniform(0.0, 1.0), plans.message(1e6 + number), ends))
    expected, usual = carried(network, 8, jobs)
    monkeypatch.setattr(links_module, "_KEPT_BYTES", 2_000)
    found, links = carried(network, 8, jobs)
    assert len(links._state.sends) <= 512 < num_messages < len(usual._state.sends)
    for one, other in zip(expected, found, strict=True):
        assert one.tolist() == other.tolist()
    assert links.traffic() == usual.traffic()
