"""Workers that find their cores crowded begin sessions of their own, and still follow their terminal."""

import os
import re
import signal
from pathlib import Path

import pytest
from commands import Python
from patience import wait_for

from hardware.real.cores import scheduling

pytestmark = pytest.mark.linux("its scheduling policies")

PARENT = """
import signal
signal.signal(signal.SIGTSTP, signal.SIG_DFL)  # as in a terminal
from tests.support.toys import Crowded, machine, no_progress, program
machine(1).execute(program(Crowded), no_progress)
"""


def state(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return "Z"


def test_a_worker_with_its_own_session_stops_continues_and_ends_with_its_parent(tmp_path):
    pids = tmp_path / "pids"
    with Python(["-c", PARENT], env={**os.environ, "TOY_PIDS": str(pids)}, leads="group") as parent:
        wait_for(lambda: pids.exists() and pids.read_text().split())
        worker = int(pids.read_text())
        wait_for(lambda: os.getsid(worker) == worker)
        os.killpg(parent.pid, signal.SIGTSTP)
        wait_for(lambda: state(worker) == state(parent.pid) == "T")
        os.killpg(parent.pid, signal.SIGCONT)
        wait_for(lambda: state(worker) in "RS")
        assert parent.poll() is None
        os.killpg(parent.pid, signal.SIGTSTP)
        wait_for(lambda: state(worker) == "T")
        os.killpg(parent.pid, signal.SIGKILL)
        wait_for(lambda: state(worker) == "Z")


def slice_ns():
    file = Path("/proc/thread-self/sched")
    found = re.search(r"se\.slice +: +(\d+)", file.read_text()) if file.exists() else None
    is_settable = [*map(int, re.findall(r"\d+", os.uname().release)[:2])] >= [6, 12]
    return int(found[1]) if found and is_settable else None


@pytest.mark.skipif(slice_ns() is None, reason="needs a kernel that lets threads choose their slices")
def test_an_urgent_thread_gets_the_shortest_scheduler_time_slice():
    slices_ns = []
    for is_urgent in (True, False):
        scheduling.hurry(0, is_urgent)
        slices_ns.append(slice_ns())
    assert slices_ns[0] == scheduling.SHORTEST_SLICE_NS < slices_ns[1]


def test_a_process_that_the_user_started_and_one_under_nice_keep_their_session(monkeypatch):
    begun = []
    monkeypatch.setattr(os, "setsid", lambda: begun.append(1))
    for parent, niceness, sessions in ((None, 0, 0), ("one", 10, 0), ("one", 0, 1)):
        monkeypatch.setattr(scheduling.multiprocessing, "parent_process", lambda parent=parent: parent)
        monkeypatch.setattr(os, "nice", lambda increment, niceness=niceness: niceness)
        scheduling.claim_own_share()
        assert len(begun) == sessions
