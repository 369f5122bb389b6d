"""These tests start processes or take seconds. tests/unit/hardware/real/timing/test_breakdown.py has the others."""

import os
import signal

from hardware.real.control.counters import SharedCounters
from hardware.real.cores.mutex import open_mutex
from hardware.real.cores.segment import Segment
from hardware.real.workers.fork_server import start_fork_server
from harness.core.contract.counters import COUNTERS


def count(segment, times):
    counters = SharedCounters(segment)
    for _ in range(times):
        counters.add("dealt", 1)


def test_counters_shared_by_several_processes_lose_no_increment():
    segment = Segment(8 * len(COUNTERS))
    context = start_fork_server([])
    processes = [context.Process(target=count, args=(segment, 2000)) for _ in range(3)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
        process.close()
    assert SharedCounters(segment).value("dealt") == 6000


def die_with_lock(segment):
    with open_mutex(segment, 8 * len(COUNTERS)):
        os.kill(os.getpid(), signal.SIGKILL)


def test_counters_go_on_after_a_process_was_killed_with_their_lock():
    segment = Segment(8 * len(COUNTERS))
    counters = SharedCounters(segment)
    process = start_fork_server([]).Process(target=die_with_lock, args=(segment,))
    process.start()
    process.join()
    assert process.exitcode == -signal.SIGKILL
    process.close()
    assert [counters.add("dealt", 1) for _ in range(2)] == [0, 1]
