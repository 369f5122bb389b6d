"""Times of CUDA events stay on the host's clock while the device's clock drifts, and no step waits for the device."""

import math
import time

import numpy as np
import pytest

from hardware.real.timing.stopwatch import StreamStopwatch

QUEUED_S = 0.05  # the work that the host has issued ahead


class Device:
    """A device whose clock is 10 ppm fast, and up to 5 ppm more or less as it warms and cools."""

    def __init__(self, wander):
        self.host_s, self.settled, self._wander = 0.0, 0, wander

    def reads_s(self, host_s):
        return host_s * (1 + 10e-6) + self._wander * 5e-6 * 1000 * math.sin(host_s / 1000)

    def event(self, late_s):
        device, at_s = self, self.host_s + late_s

        class Event:
            read_s = self.reads_s(at_s)

            def query(self):
                return at_s <= device.host_s

            def elapsed_time(self, end):
                assert self.query() and end.query()  # CUDA raises an error otherwise
                return float(np.float32(1e3 * (end.read_s - self.read_s)))

        return Event()


@pytest.mark.parametrize(("aside_late_s", "wander"), [(0.0, True), (QUEUED_S, False)])
def test_an_hour_of_cuda_events_stays_aligned_with_the_hosts_clock(monkeypatch, aside_late_s, wander):
    """If the idle stream shares a queue with the busy one, the comparisons before and after the run remain."""
    device, queued_s = Device(wander), 0.0
    monkeypatch.setattr(time, "perf_counter", lambda: device.host_s)

    def settle():
        nonlocal queued_s
        device.host_s, device.settled, queued_s = device.host_s + queued_s, device.settled + 1, 0.0

    watch = StreamStopwatch(lambda: device.event(queued_s), settle, lambda: device.event(aside_late_s))
    before, queued_s, steps_s, notes = device.settled, QUEUED_S, np.arange(1.0, 3600.0, 2.0), []
    for device.host_s in steps_s:
        notes.append(watch.now())
    assert device.settled == before
    # float32 resolves a quarter of a millisecond in an hour; without comparisons the error is 36 ms
    np.testing.assert_allclose(watch.seconds(np.array(notes)), steps_s + QUEUED_S, rtol=0, atol=3e-4)
