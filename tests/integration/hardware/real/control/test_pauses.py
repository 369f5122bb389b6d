"""Workers stop for an evaluation and go on, on a made-up host clock."""

from types import SimpleNamespace

import pytest

from hardware.real.control import pauses
from hardware.real.control.counters import LocalCounters
from hardware.real.control.pauses import PauseFlag, Pauses
from harness.core.contract.monitor import Monitor


def time_last_worker(monkeypatch, keeps_gaps):
    """Return when the worker goes on that stops at 0.25 s. The other one stops at 0, and the pause ends at 1 s."""
    host = SimpleNamespace(now_s=0.0)

    def sleep(seconds):
        host.now_s += seconds

    monkeypatch.setattr(pauses, "time", SimpleNamespace(perf_counter=lambda: host.now_s, sleep=sleep))
    monitor = Monitor(lambda samples: None)
    monitor.wants_pause = lambda: True
    monitor.evaluate = lambda: sleep(0.75)
    flag = PauseFlag()
    counters = LocalCounters()
    runner = Pauses(flag, counters, monitor, num_workers=2, timeout_s=300, keeps_gaps=keeps_gaps)
    runner.look()
    counters.add("paused", 1)
    runner.look()
    sleep(0.25)
    flag.wait(counters, look=lambda: runner.look() if flag.is_raised else None)
    return host.now_s


@pytest.mark.parametrize(("keeps_gaps", "expected_s"), [(True, 1.25), (False, 1.0)])
def test_asynchronous_workers_go_on_as_far_apart_as_they_have_stopped(monkeypatch, keeps_gaps, expected_s):
    assert time_last_worker(monkeypatch, keeps_gaps) == pytest.approx(expected_s, abs=2 * pauses.SLEEP_S)  # it polls
