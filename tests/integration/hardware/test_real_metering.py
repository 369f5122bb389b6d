"""These tests start processes or take seconds. The file of this name in tests/unit has the others."""

from hardware.real.cores.segment import Segment
from hardware.real.counters import SharedCounters
from hardware.real.workers.fork_server import start_fork_server
from harness.core.contract.place import COUNTERS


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
