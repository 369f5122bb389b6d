"""The clocks of real workers while their peers compile, on a made-up host clock."""

import time
from collections import Counter
from types import SimpleNamespace

import numpy as np
import pytest

from hardware.real.timing import host_clock
from hardware.real.timing.host_clock import HostClock, RunClock
from harness.core.worker.untimed.compile_pauses import CompilePauses


@pytest.fixture
def host(monkeypatch):
    """Return three workers, of which the first two wait for each other, and the time, which only the test advances."""
    made = SimpleNamespace(now_s=100.0, clocks=[], pauses=[])
    monkeypatch.setattr(host_clock, "time", SimpleNamespace(**vars(time) | {"perf_counter": lambda: made.now_s}))
    values = {}
    counters = Counter()

    def add(name, amount):
        counters[name] += amount
        return counters[name] - amount

    for rank, peers in enumerate(([1], [0], [])):
        made.clocks.append(HostClock(made.now_s))
        shared = {"add": add, "put_value": values.__setitem__, "get_value": values.get}
        made.pauses.append(CompilePauses(SimpleNamespace(rank=rank, clock=made.clocks[-1], **shared)))
        made.pauses[-1].peers = peers
    return made


def test_stages_that_compile_in_turn_lose_only_the_time_between(host):
    for rank in (0, 1, 1, 0):
        host.now_s += 1
        with host.pauses[rank].compiling():
            host.now_s += 20
        for pauses in host.pauses:
            pauses.catch_up_if_due()
    assert [clock.now() for clock in host.clocks] == [4, 4, 84]
    run_clock = RunClock(100.0, [clock.pauses for clock in host.clocks], [1.0, 0.0, 0.0])
    assert run_clock.at(np.array([host.now_s])).tolist() == [4]


def test_compiling_at_the_same_time_comes_off_once_and_that_of_other_replicas_not_at_all(host):
    first, second, other = host.pauses
    with second.compiling():
        host.now_s += 2
        with first.compiling():
            host.now_s += 10
        host.now_s += 3
    with other.compiling():
        host.now_s += 1
    for pauses in (first, second, first):
        pauses.catch_up()
    assert [clock.now() for clock in host.clocks] == [1, 1, 15]
    assert host.clocks[0].pauses == [(100, 102), (102, 112), (112, 115)]
