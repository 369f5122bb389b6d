"""The pool's processes are pinned, report their errors and their deaths, and never outlive it."""

import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time

import pytest
from commands import ROOT

from harness.environment.process_pool import ProcessPool
from harness.environment.processes import has_ended
from harness.environment.system import allowed_cpus, may_pin
from harness.errors import UserError

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
CORES = [min(allowed_cpus()), max(allowed_cpus())]


def make_pool(function):
    return ProcessPool(function, cores=CORES, death_message="it has died", start_method="fork")


def test_calls_run_at_the_same_time_and_each_gets_its_own_results():
    reader, writer = multiprocessing.Pipe()
    actions = {"wait": reader.recv, "send": lambda: writer.send("sent"), "count": lambda: 1}
    with reader, writer, make_pool(lambda name: actions[name]()) as pool:
        first = pool.run_in_order(["wait", "count"])
        assert list(pool.run_unordered(["send"])) == [("send", None)]
        assert list(first) == ["sent", 1]


@pytest.mark.skipif(not may_pin(), reason="needs sched_setaffinity")
def test_each_process_has_its_core():
    with make_pool(lambda _: allowed_cpus()) as pool:
        assert list(pool.run_in_order(range(2))) == [{core} for core in CORES]


def test_an_error_reaches_the_parent_with_its_traceback_even_if_it_cannot_be_pickled():
    def fail(has_lock):
        raise ValueError(threading.Lock() if has_lock else "plain")

    with make_pool(fail) as pool:
        with pytest.raises(ValueError, match="plain") as raised:
            next(pool.run_in_order([False]))
        assert "in fail" in str(raised.value.__cause__)
        with pytest.raises(RuntimeError, match=r"ValueError.*lock"):
            next(pool.run_in_order([True]))


def test_processes_leave_interrupts_to_the_parent_and_their_death_is_reported():
    with make_pool(signal.raise_signal) as pool:
        assert list(pool.run_in_order([signal.SIGINT, signal.SIGTERM])) == [None, None]
        with pytest.raises(UserError, match="it has died"):
            next(pool.run_in_order([signal.SIGKILL]))


def test_the_end_of_the_block_kills_busy_processes():
    with make_pool(lambda seconds: time.sleep(seconds) or os.getpid()) as pool:
        pids = set(pool.run_in_order([0, 0]))
        pool.run_in_order([600, 600, 600])
    assert len(pids) == 2 and all(map(has_ended, pids))


@pytest.mark.parametrize("start_method", ["fork", "spawn"])
def test_busy_processes_end_with_a_killed_parent(start_method):
    code = f"""
import signal, time
from harness.environment.process_pool import ProcessPool
with ProcessPool(time.sleep, cores={CORES}, death_message="", start_method={start_method!r}) as pool:
    list(pool.run_in_order([0, 0]))
    pool.run_in_order([180, 180])
    signal.raise_signal(signal.SIGKILL)
"""
    # The output ends only when all processes have ended.
    ended = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, timeout=120, check=False)
    assert (ended.returncode, ended.stderr) == (-signal.SIGKILL, b"")
