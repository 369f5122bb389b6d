"""After every test: no process, thread, shared-memory file or listening port that was not there before it.

A test whose marker names hardware or a system that this machine lacks is skipped.
"""

import functools
import gc
import os
import signal
import sys
import threading
import time
from pathlib import Path

import caches
import pytest
from browser import browser  # noqa: F401 - a fixture of every test
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from leftovers import SHARED, children, command_of, links, listening_at, shared_by
from machines import build_machine  # noqa: F401 - a fixture of every test
from merged_groups import merge_groups_once

from hardware.real.workers.fork_server import SERVER
from harness.environment.system import allowed_cpus, is_linux

settings.register_profile("repeatable", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("repeatable")
# Hypothesis would search our imported modules for constants, which is slow and makes draws depend on earlier tests.
providers.is_local_module_file = lambda path: False

SETTLE_S = 30.0  # a process that has been told to end may take this long to be gone on busy cores
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or hundreds of processes would compile every module that they import
sys.dont_write_bytecode = False
os.environ["TWINCLOCK_CALIBRATION"] = str(Path(__file__).parent / "support/calibration.yaml")  # of hardware=sim_here
os.environ["OMP_WAIT_POLICY"] = "passive"  # idle threads of torch would spin on cores that other tests need
for _name in ("FORCE_COLOR", "JPY_PARENT_PID"):  # a notebook sets them, and they change what is printed
    os.environ.pop(_name, None)
caches.cache_yaml()
caches.compile_once()
merge_groups_once()
# One fork server starts the real workers of all tests, and it would import only what the first of them needs.
_preload = SERVER.set_forkserver_preload
if sys.platform == "linux":  # macOS cannot fork torch safely
    SERVER.set_forkserver_preload = lambda names: _preload(["warm_imports", "pytest", *names])
gc.set_threshold(20_000)  # at 700, searching the objects of torch and pytest takes much of the time
HELPERS = (
    "multiprocessing.forkserver",
    "multiprocessing.resource_tracker",
    "command_server",
)  # live as long as pytest
LISTENING = "0A"  # in /proc/net/tcp

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # a shell's background job, whose children would be deaf
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_runtest_setup(item):
    for marker in item.iter_markers():
        if marker.name == "linux" and not is_linux():
            pytest.skip(f"needs Linux for {marker.args[0]}")
        if need := _unmet_need(marker.name):
            pytest.skip(need)


@functools.cache
def _unmet_need(marker):
    """Return what this machine lacks for the tests with a marker; "" if it can run them."""
    if marker == "gpu":
        import torch

        return "" if torch.cuda.is_available() else "needs a CUDA device"
    if marker == "numa":
        from hardware.real.cores.topology import read_topology

        return "" if len({core.node for core in read_topology().cores}) > 1 else "needs 2 NUMA nodes"
    if marker == "netns":
        from composed import unchecked

        from harness.errors import UserError

        try:
            unchecked("hardware=netns4").hardware.check_there()
        except UserError as refusal:
            return str(refusal)
    return ""


@pytest.fixture(autouse=True, scope="session")
def starts_autograd():
    """Run the first backward pass before a test uses fake tensors, so that ranks forked by later tests can run theirs.

    On a CUDA build, `FakeTensorMode` pretends a device. Autograd would start a thread for it, and then fail in forks.
    """
    import torch

    torch.ones(1, requires_grad=True).backward()


@pytest.fixture(autouse=True, scope="session")
def has_lock_of_progress_bars():
    """Create tqdm's lock before any test, since it is a file in /dev/shm that stays until the process ends."""
    from tqdm import tqdm

    tqdm.get_lock()


@pytest.fixture(autouse=True)
def keeps_gpus_visible():
    """Undo that a command in the test's process has hidden the GPUs, which would change later tests."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    yield
    os.environ.pop("CUDA_VISIBLE_DEVICES", None)
    if visible is not None:
        os.environ["CUDA_VISIBLE_DEVICES"] = visible


@pytest.fixture(autouse=True)
def leaves_nothing_behind():
    before, affinity = _belongings(), allowed_cpus()
    yield
    gc.unfreeze()  # each later simulation would count the objects that a test has frozen
    deadline_s = time.monotonic() + SETTLE_S
    while (left := _left(before)) and time.monotonic() < deadline_s:
        time.sleep(0.02)
    assert not left, f"left behind: {sorted(left)}"
    assert allowed_cpus() == affinity, "the affinity of the main thread was not restored"


def _left(before):
    """What was not there before: of sockets those that listen, by their ports; of shared memory what is the test's."""
    left = _belongings() - before
    sockets = {each for each in left if each.startswith("socket:")}
    listening = _listening() if sockets else {}
    named = {each for each in left if each.startswith(SHARED)}
    own = shared_by({os.getpid(), *(pid for pid, _ in _descendants(os.getpid()))}, named) if named else set()
    return left - sockets - named | own | {f"port {listening[each]}" for each in sockets & listening.keys()}


def _belongings():
    processes = list(_descendants(os.getpid()))
    pids = [os.getpid(), *(pid for pid, _ in processes)]
    if is_linux():
        held = {f"{SHARED}{name}" for name in os.listdir(SHARED)}
        held |= {link for pid in pids for link in links(pid) if link.startswith("socket:")}
    else:  # on Linux this would take milliseconds in every test
        held = {f"port {port}" for pid in pids for _, port in listening_at(pid)}
    return {
        *(f"process {pid} {command}" for pid, command in processes),
        *(f"thread {thread.ident} {thread.name}" for thread in threading.enumerate()),
        *held,
    }


def _descendants(pid):
    for child in children(pid):
        command = command_of(child)
        if command is None:
            continue
        # What the fork server forks has the fork server's own command line.
        if not any(helper in command for helper in HELPERS) or command == command_of(pid):
            yield child, command
        yield from _descendants(child)


def _listening():
    """The ports of sockets that listen, in this network namespace."""
    ports = {}
    for table in filter(os.path.exists, ("/proc/net/tcp", "/proc/net/tcp6")):
        rows = (line.split() for line in Path(table).read_text().splitlines()[1:])
        ports |= {f"socket:[{row[9]}]": int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == LISTENING}
    return ports


@pytest.fixture(autouse=True)
def _usual_calibration():
    """`calibrate --output` names its file in the environment, where later tests of this process would find it."""
    before = os.environ["TWINCLOCK_CALIBRATION"]
    yield
    os.environ["TWINCLOCK_CALIBRATION"] = before
