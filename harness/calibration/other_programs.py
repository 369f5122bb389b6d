"""Finds out in a moment whether other programs use the cores that a calibration measures."""

import hashlib
import time
from concurrent.futures import ThreadPoolExecutor

from hardware.real.cores.idle_cores import put_idle_cores_first
from hardware.real.machine import RealMachine
from harness.environment.system import pin

SAMPLE_S = 0.06  # how long each core is kept busy
MOST_CORES = 8  # the loops of a calibration have no more workers
DISTURBED = 0.2  # a measurement is disturbed if other programs take this fraction of one of its cores
_BLOCK = bytes(1 << 18)  # hashlib releases the GIL while it reads this


def measure_lost_frac(machine: RealMachine) -> float:
    """Keep all cores busy at once, and return the largest fraction of one that other programs take.

    If the cores were tried in turn, the scheduler would move another program to an idle one.
    """
    topology = put_idle_cores_first(machine.topology)
    cpus = [seat.cpus[0] for seat in topology.seats(min(machine.workers_offered, MOST_CORES))]
    with ThreadPoolExecutor(len(cpus)) as pool:
        return max(pool.map(_use_core, cpus))


def _use_core(cpu: int) -> float:
    pin({cpu})
    begin_s = time.perf_counter()
    begin_cpu_s = time.thread_time()
    while time.perf_counter() < begin_s + SAMPLE_S:
        hashlib.sha256(_BLOCK)
    return max(0.0, 1 - (time.thread_time() - begin_cpu_s) / (time.perf_counter() - begin_s))
