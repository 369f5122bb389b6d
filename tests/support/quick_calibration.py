"""Lets calibrations take seconds, whatever comes of them."""

from collections.abc import Iterator

import pytest

from harness.calibration import bandwidth, core, everything, loops, memory, messages, other_programs, sharing
from harness.calibration.deadlines import Deadlines
from harness.environment.system import allowed_cpus

needs_two_cores = pytest.mark.skipif(len(allowed_cpus()) < 2, reason="needs 2 cores")
QUICK = {
    everything: {"LEAST_ROUNDS": 1, "MEASURING_S": 0.0},
    memory: {"ROUNDS": 12, "UPDATES": 16, "MEMORY_BYTES": 1 << 24, "REPETITIONS": 4, "WARM": 2048},
    core: {"SAMPLES": 1000, "FEWER": 1000, "TRIALS": 2, "REPETITIONS": 2, "SIDE": 64, "LARGE": 1 << 16},
    bandwidth: {"LARGE": 1 << 16, "AT_LEAST": 1 << 14},
    other_programs: {"SAMPLE_S": 0.001, "DISTURBED": 2.0},
    sharing: {"SAMPLES": 1000},
    loops: {"REAL": loops.SIMULATED, "PASSES": 1},
    messages: {"SIZES_BYTES": (1024, 65_536)},
}
CONTENDED = {"contention": (2e-8, 3e-8, 4e-8), "time_mutex": (2e-6, 5e-6, 4e-7, 2e-7)}  # seconds, as on a usual server


def measure_here(monkeypatch):
    """Measure in the test's process, without deadlines."""

    def call(deadlines, name, measure, first_s=None):
        return list(result) if isinstance(result := measure(), Iterator) else result

    monkeypatch.setattr(Deadlines, "call", call)


def measure_quickly_apart(monkeypatch):
    """Do what `measure_quickly` does, also in the process that measures."""

    def start(deadlines):
        start_slow(deadlines)
        deadlines.call("becoming quick", measure_quickly)

    start_slow = Deadlines._start
    monkeypatch.setattr(Deadlines, "_start", start)
    measure_quickly(monkeypatch)


def measure_quickly(monkeypatch=None):
    """Take few and small measurements, and leave out those that need two quiet cores, which have their own test."""
    monkeypatch = monkeypatch or pytest.MonkeyPatch()
    for name, seconds in CONTENDED.items():
        monkeypatch.setattr(memory, name, lambda cpus, seconds=seconds: seconds)
    for module, constants in QUICK.items():
        for name, value in constants.items():
            monkeypatch.setattr(module, name, value)
