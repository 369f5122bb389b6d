"""Time that workers lose to other programs is told apart from time that they lose to each other."""

import subprocess
import sys

import pytest
from composed import execution

from hardware.launcher.real.rank import _Cores
from hardware.real.timing import disturbance
from hardware.real.timing.disturbance import TICK_S, CoreUsage, CoreWatch


def usage(delay_s, own_s, busy_s=100, runner_s=0, cpu=0, host="a"):
    return CoreUsage(host, frozenset({cpu}), 100, delay_s, busy_s, own_s, runner_s)


CASES = {
    "another program on one of two cores": ([usage(50, 50), usage(0, 100, cpu=1)], 0.5),
    "two workers on one core": ([usage(50, 50)] * 2, 0),
    "two workers and another program on one core": ([usage(70, 30)] * 2, 0.4),
    "the same core number on two hosts": ([usage(50, 50), usage(50, 50, host="b")], 0.5),
    "threads of gloo and the parent process": ([usage(40, 80, runner_s=20)], 0),
    "another program while the worker sleeps": ([usage(0, 50)], 0),
    "a CPU quota": ([usage(50, 50, busy_s=50)], 0),
}


@pytest.mark.parametrize("case", CASES)
def test_only_time_taken_by_other_programs_counts_as_disturbance(case):
    usages, expected = CASES[case]
    assert disturbance.disturbance(usages)["perf/disturbed_frac"] == pytest.approx(expected, abs=TICK_S)


def test_disturbance_counters_are_read_if_the_system_provides_them(tmp_path, monkeypatch):
    def write(delay_ns, idle):
        stat = f"cpu0 1 1 1 {9 * idle} 0 0 0 0 0 0\ncpu1 {idle} 1 1 {idle} 0 0 0 0 0 0\nctxt 5\n"
        files = {"stat": stat, "thread-self/schedstat": f"7 {delay_ns} 1", "sys/kernel/random/boot_id": "a"}
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)

    monkeypatch.setattr(disturbance, "PROC", tmp_path)
    assert disturbance.disturbance([CoreWatch([1]).usage()]) == {}
    write(10**9, 10)
    watch = CoreWatch([1])
    write(3 * 10**9, 15)
    found = watch.usage()
    assert (found.delay_s, found.wall_s - found.busy_s) == pytest.approx((2, 5 * TICK_S))


@pytest.mark.skipif(CoreWatch([0]).usage() is None, reason="needs Linux's scheduler statistics")
@pytest.mark.parametrize("algorithm", ["hogwild", "all_reduce"])
def test_thread_and_process_workers_record_their_disturbance(algorithm):
    small = "hardware.num_workers=2", "problem.synthetic_samples=2000", "budget.epochs=1"
    assert 0 <= execution(f"algorithm={algorithm}", "hardware=cpu", *small).metrics["perf/disturbed_frac"] <= 1


BUSY_GRANDCHILD = """
import os, time
if os.fork():
    os.wait()
else:
    while time.process_time() < 0.3:
        pass
    input("done\\n")
"""


@pytest.mark.skipif(CoreWatch([0]).usage() is None, reason="needs Linux's scheduler statistics")
def test_workers_of_a_scripts_fork_server_do_not_count_as_other_programs():
    watch = _Cores([0])
    with subprocess.Popen([sys.executable, "-c", BUSY_GRANDCHILD], stdin=-1, stdout=-1, text=True) as server:
        server.stdout.readline()
        own_s = watch.usage().own_s
        server.communicate("\n")
    assert own_s >= 0.3 - 3 * TICK_S  # user and system time are each rounded down to ticks
