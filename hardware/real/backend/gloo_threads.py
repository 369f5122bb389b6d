"""Keeps gloo's threads from interrupting the worker on whose core they run.

gloo has a thread that waits for sockets. When a message comes, Linux lets this thread interrupt whatever its core does.
If that is a call of gloo that has locked the connection, the thread tries for the lock again and again until its time
slice is over, and the worker stands still for milliseconds. Threads of the policy SCHED_BATCH get the same share of the
core but interrupt nobody. SCHED_IDLE would do as well, but such threads starve beside other programs. Since batch
threads interrupt nobody, the worker yields to them wherever other ranks may be waiting for gloo.

If other programs keep the core busy ("crowded"), a batch thread waits for milliseconds at every message, since it may
not interrupt them. Gloo's threads then get the normal policy back. They and the worker get the shortest time slice,
so that they run soon and spin briefly, and they may move to other cores, of which they get as large a share as under
torchrun. `experiments/benchmarks/overhead.py` measures both cases. Other systems than Linux have no such policies.
"""

import os
import threading
import time
from contextlib import suppress
from pathlib import Path

from hardware.real.cores import scheduling
from harness.environment.system import is_linux

NAMES = ("gloo_tcp_loop", "pt_gloo_runloop")  # the names of gloo's threads in torch 2.13
LOOK_EVERY_S = 0.5  # seconds between two checks for other programs on the worker's cores
FIRST_LOOK_S = 0.02  # seconds until the first check: several time slices
FOREIGN_SHARE = 0.3  # other programs count as busy if they take this fraction of the worker's cores
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_released = threading.Event()  # set by `release`, which ends the checks
_has_paused = threading.Event()  # set if workers have paused since the last check
_arranged: tuple[int, set[int]] | None = None  # the current policy and CPUs of gloo's threads in this process
_gives_way = False  # whether the worker has its core to itself, and so yields it to gloo's threads


def keep_quiet(everywhere: set[int], shared: bool = False, num_peers: int = 0) -> None:
    """Set the scheduling policy of gloo's threads, and adapt it until `release` is called or this thread ends.

    Args:
        everywhere: the CPUs that the worker and the threads may use while other programs keep the worker's CPUs busy.
        shared: whether there are more workers than CPUs. Workers would count as other programs, so nothing is adapted.
        num_peers: the other workers that run on the same CPUs, as unpinned ones do.
    """
    if not is_linux():
        return
    cpus = os.sched_getaffinity(0)
    _released.clear()
    if shared:
        _apply_policy(os.SCHED_BATCH, cpus, gives_way=False)
        return
    # This short check decides only for gloo's threads. The worker itself stays pinned until `_keep_adapting` agrees.
    _choose_policy(_is_crowded_now(), cpus, everywhere)
    arguments = cpus, everywhere, threading.current_thread(), num_peers
    threading.Thread(target=_keep_adapting, args=arguments, name="twinclock_gloo", daemon=True).start()


def give_way() -> None:
    """Yield the caller's core to gloo's threads, unless other programs would take the core."""
    if _gives_way:
        os.sched_yield()


def has_own_core() -> bool:
    """Return whether neither other workers nor other programs need this worker's core."""
    return _gives_way


def note_pause() -> None:
    """Keep the current policy at the next check: while workers pause, the run's own evaluation uses their cores."""
    _has_paused.set()


def release() -> None:
    """Stop adapting the scheduling policy; call this before the process group is destroyed."""
    _released.set()


def arrange_new() -> None:
    """Give the current policy to the threads of a group that was created between `keep_quiet` and `release`."""
    if _arranged is not None and not _released.is_set():
        policy, cpus = _arranged
        place(policy, cpus)


def place(policy: int, cpus: set[int]) -> int:
    """Give gloo's threads in this process a scheduling policy and CPUs, and return how many threads there are."""
    num_threads = 0
    for task in Path("/proc/self/task").iterdir():
        try:
            if (task / "comm").read_text().strip() in NAMES:
                os.sched_setscheduler(int(task.name), policy, os.sched_param(0))
                scheduling.hurry(int(task.name), is_urgent=policy == os.SCHED_OTHER)  # urgent: the shortest time slice
                os.sched_setaffinity(int(task.name), cpus)
                num_threads += 1
        except OSError:  # the thread has ended, or this system does not allow it
            continue
    return num_threads


def are_others_busy(passed_s: float, busy_s: float, own_s: float) -> bool:
    """Whether other programs take much of a worker's CPUs: `busy_s` counts all programs, `own_s` this process."""
    return (busy_s - own_s) / passed_s > FOREIGN_SHARE


def busy_s(cpus: set[int]) -> float:
    """Return the seconds for which programs have used CPUs; the kernel's own work for the network does not count."""
    ticks = 0
    with open("/proc/stat") as lines:
        for line in lines:
            name, *times = line.split()
            if name.startswith("cpu") and name[3:].isdigit() and int(name[3:]) in cpus:
                ticks += sum(map(int, times[:3]))  # the columns `user`, `nice` and `system`
    return ticks / _TICKS_PER_S


def _is_crowded_now() -> bool:
    """Spin for a moment, and return whether other programs took much of that time."""
    begin_s = time.perf_counter()
    before_s = time.process_time()
    while (passed_s := time.perf_counter() - begin_s) < FIRST_LOOK_S:
        pass
    all_s = passed_s  # while this thread spins, its core is never idle
    return are_others_busy(passed_s, all_s, time.process_time() - before_s)


def _keep_adapting(cpus: set[int], everywhere: set[int], worker: threading.Thread, num_peers: int) -> None:
    """Check regularly whether other programs crowd the worker's `cpus`, and adapt gloo's threads and the worker."""
    before = time.perf_counter(), busy_s(cpus), time.process_time()  # wall time, all programs' CPU time, and our own
    while not _released.wait(LOOK_EVERY_S) and worker.is_alive():
        now = time.perf_counter(), busy_s(cpus), time.process_time()
        passed_s, all_s, own_s = (after - earlier for after, earlier in zip(now, before, strict=True))
        before = now
        if _has_paused.is_set():  # the run's own evaluation has used the cores, and would pass for another program
            _has_paused.clear()
            continue
        run_s = own_s * (1 + num_peers)  # each peer on the same CPUs is taken to use as much of them as this worker
        is_crowded = are_others_busy(passed_s * len(cpus), all_s, run_s)
        _choose_policy(is_crowded, cpus, everywhere)
        with suppress(OSError):  # the worker has ended
            os.sched_setaffinity(worker.native_id or 0, everywhere if is_crowded else cpus)
            scheduling.hurry(worker.native_id or 0, is_crowded)


def _choose_policy(is_crowded: bool, cpus: set[int], everywhere: set[int]) -> None:
    """Set the policy and the CPUs of gloo's threads, depending on whether other programs crowd the worker's core."""
    if is_crowded:
        scheduling.claim_own_share()  # starts a new session, since Linux divides a core's time among sessions
        _apply_policy(os.SCHED_OTHER, everywhere, gives_way=False)
    else:
        _apply_policy(os.SCHED_BATCH, cpus, gives_way=True)


def _apply_policy(policy: int, cpus: set[int], gives_way: bool) -> None:
    global _arranged, _gives_way
    _arranged = (policy, cpus)
    _gives_way = gives_way
    place(policy, cpus)
