"""The clocks of real workers while their peers compile, on a made-up host clock."""

import time
from collections import Counter
from contextlib import ExitStack
from types import SimpleNamespace

import numpy as np
import pytest

from hardware.real.timing import host_clock
from hardware.real.timing.host_clock import HostClock, RunClock
from harness.core.worker.untimed import compile_pauses
from harness.core.worker.untimed.compile_pauses import CompilePauses


@pytest.fixture
def host(monkeypatch):
    """Return two workers and the time, which only the test advances."""
    made = SimpleNamespace(now_s=100.0, clocks=[], pauses=[])
    monkeypatch.setattr(host_clock, "time", SimpleNamespace(**vars(time) | {"perf_counter": lambda: made.now_s}))
    values = {}
    counters = Counter()

    def add(name, amount):
        counters[name] += amount
        return counters[name] - amount

    for rank in range(2):
        made.clocks.append(HostClock(made.now_s))
        shared = {"add": add, "put_value": values.__setitem__, "get_value": values.get}
        place = SimpleNamespace(rank=rank, clock=made.clocks[-1], measures={}, **shared)
        made.pauses.append(CompilePauses(place, peers=[1 - rank]))
    return made


def test_stages_that_compile_in_turn_lose_only_the_time_between(host):
    for rank in (0, 1, 1, 0):
        host.now_s += 1
        with host.pauses[rank].compiling():
            host.now_s += 20
        for pauses in host.pauses:
            pauses.wait_for_peers()
    assert [clock.now() for clock in host.clocks] == [4, 4]
    run_clock = RunClock(100.0, [clock.pauses_for_all for clock in host.clocks], [1.0, 1.0])
    assert run_clock.at(np.array([host.now_s])).tolist() == [4]


def test_compiling_at_the_same_time_comes_off_once(host):
    first, second = host.pauses
    with second.compiling():
        host.now_s += 2
        with first.compiling():
            host.now_s += 10
        host.now_s += 3
    host.now_s += 1
    for pauses in (first, second, first):
        pauses.catch_up()
    assert [clock.now() for clock in host.clocks] == [1, 1]
    assert host.clocks[0].pauses == [(100, 102), (102, 112), (112, 115)]


def test_a_worker_does_not_train_while_another_one_compiles(host, monkeypatch):
    first, second = host.pauses
    with ExitStack() as compilation:
        compilation.enter_context(second.compiling())

        def sleep(seconds):
            host.now_s += 1
            if host.now_s == 105:
                compilation.close()

        monkeypatch.setattr(compile_pauses, "time", SimpleNamespace(sleep=sleep))
        first.wait_for_peers()
        assert host.now_s == 105
    assert [clock.now() for clock in host.clocks] == [0, 0]
