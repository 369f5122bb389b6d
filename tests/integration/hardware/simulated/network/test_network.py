"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from simulated_networks import ETHERNET, carried

from hardware.simulated.network.plans import Plan, step
from hardware.simulated.network.topologies import FatTree, Rails, Star, Torus

NETWORKS = [
    ETHERNET,
    Torus({"host0.0+": 3e8}, {"host1.0+": {0.01: 0.25, 0.05: 1.0}}, [2, 4], 1e-5, 1e9),
    FatTree({}, {"leaf0.up": {0.02: 0.5}}, 3, 1e-5, 1e9, 4.0),
    Rails({}, {}, 4, 1e-6, 1e11, 1e-5, 1e10),
    Star({}, {}, [1e7, 2e7, 1e8], [1e8, 3e8, 5e7], [0.01, 0.02, 0.03], 1e-4, 1e9),
]


@st.composite
def random_plans(draw):
    """Steps among 8 ranks, in which no rank sends to itself, with random repetition, depth and begin."""
    transfer = st.tuples(st.integers(0, 7), st.integers(1, 7), st.sampled_from([0.0, 1e3, 1e6, 3.3e6]))
    rounds = draw(st.lists(st.tuples(st.lists(transfer, min_size=1, max_size=6), st.integers(1, 4)), max_size=4))
    steps = tuple((step((a, (a + ahead) % 8, n) for a, ahead, n in rows), times) for rows, times in rounds)
    return draw(st.floats(0.0, 0.05)), Plan(8, steps, draw(st.integers(1, 3))), draw(st.permutations(range(8)))


@settings(max_examples=30, deadline=None)
@given(st.sampled_from(NETWORKS), st.lists(random_plans(), min_size=1, max_size=4))
def test_random_plans_conserve_bytes_and_respect_the_lower_bounds_on_time(network, jobs):
    ends, links = carried(network, 8, jobs)
    again, _ = carried(network, 8, jobs)
    assert [end.tolist() for end in ends] == [end.tolist() for end in again]
    wires = network.wires(8)
    expected = np.zeros(len(wires.names))
    for _, plan, devices in jobs:
        for one in plan.steps():
            places = np.array(devices)
            routes = wires.route(places[one.sources], places[one.destinations])
            for route, payload in zip(routes, one.payload_bytes, strict=True):
                expected[route[route >= 0]] += payload
    last_s = max(end.max() for end in ends)
    carried_bytes = np.array([traffic.payload_bytes for traffic in links.traffic().values()])
    busy_s = np.array([traffic.busy_s for traffic in links.traffic().values()])
    assert carried_bytes == pytest.approx(expected, rel=1e-12)
    assert (busy_s * wires.bandwidth_bytes_per_s >= expected * (1 - 1e-9)).all()
    assert (busy_s <= last_s * (1 + 1e-9)).all()
    for end, (begin_s, _, _) in zip(ends, jobs, strict=True):
        assert (end >= begin_s).all()
