"""Lets calibrations take seconds, whatever comes of them."""

import os

import pytest

from harness.calibrate import bandwidth, core, everything, loops, memory, messages, sharing

needs_two_cores = pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs 2 cores")
QUICK = {
    everything: {"LEAST_ROUNDS": 1, "MEASURING_S": 0.0},
    memory: {"ROUNDS": 12, "UPDATES": 16, "MEMORY_BYTES": 1 << 24, "REPETITIONS": 4, "WARM": 2048, "DOZE_ROUNDS": 60},
    core: {"SAMPLES": 1000, "FEWER": 1000, "TRIALS": 2, "REPETITIONS": 2, "SIDE": 64, "LARGE": 1 << 16},
    bandwidth: {"LARGE": 1 << 16, "AT_LEAST": 1 << 14},
    sharing: {"SAMPLES": 1000},
    loops: {"REAL": loops.SIMULATED, "PASSES": 1},
    messages: {"SIZES_BYTES": (1024, 65_536)},
}


def measure_quickly(monkeypatch):
    """Take few and small measurements, quickly and badly."""
    for module, constants in QUICK.items():
        for name, value in constants.items():
            monkeypatch.setattr(module, name, value)
