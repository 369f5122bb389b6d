"""Lets Python pin threads to all CPUs that /sys shows, although the machine has fewer.

The shown CPUs take turns on the real ones, so several sets of them have the same real CPUs. A thread reports the last
such set that it was given, or else the last that a thread of its process was given, from which it may have inherited.
"""

import json
import os
import threading
from collections.abc import Iterable

SHOWN_CPUS = set(range(os.cpu_count() or 1))  # the C library counts those of /sys
# A process that a pinned thread starts cannot ask the kernel for all real CPUs, so it inherits their list.
os.environ.setdefault("LAPTOP_REAL_CPUS", json.dumps(sorted(os.sched_getaffinity(0))))
REAL_CPUS = json.loads(os.environ["LAPTOP_REAL_CPUS"])

_get_real_affinity = os.sched_getaffinity
_set_real_affinity = os.sched_setaffinity
_given_cpus: dict[int, set[int]] = {}  # by thread id, the latest last


def find_real_cpus(cpus: Iterable[int]) -> set[int]:
    """Return the real CPUs on which shown ones run."""
    return {REAL_CPUS[cpu % len(REAL_CPUS)] for cpu in cpus}


def set_affinity(thread: int, cpus: Iterable[int]) -> None:
    """Pin a thread to shown CPUs, as `os.sched_setaffinity` does."""
    cpus = SHOWN_CPUS.intersection(cpus)
    _set_real_affinity(thread, find_real_cpus(cpus))
    thread = thread or threading.get_native_id()
    _given_cpus.pop(thread, None)
    _given_cpus[thread] = cpus


def get_affinity(thread: int) -> set[int]:
    """Return the shown CPUs of a thread, as `os.sched_getaffinity` does."""
    real_cpus = _get_real_affinity(thread)
    given = _given_cpus.get(thread or threading.get_native_id(), SHOWN_CPUS)
    for cpus in (given, *reversed(list(_given_cpus.values()))):
        if find_real_cpus(cpus) == real_cpus:
            return set(cpus)
    return {cpu for cpu in SHOWN_CPUS if find_real_cpus([cpu]) <= real_cpus}


os.sched_getaffinity = get_affinity
os.sched_setaffinity = set_affinity
