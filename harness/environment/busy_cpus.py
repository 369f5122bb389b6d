"""Finds the CPUs that other programs use. Under a CPU quota, these include other containers on the same host."""

import psutil

from harness.environment.limits import cpu_quota
from harness.environment.system import allowed_cpus

BUSY_PERCENT = 50  # a CPU that is in use for more than this is busy
WATCH_S = 0.1  # the time for which the CPUs are watched


def find_busy_cpus(watch_s: float = WATCH_S) -> set[int]:
    """Watch all CPUs for a moment, and return the busy ones; none if the system does not report their use."""
    try:
        percents = psutil.cpu_percent(watch_s, percpu=True)
    except OSError:
        return set()
    return {cpu for cpu, percent in enumerate(percents) if percent > BUSY_PERCENT}


def find_share_of_cpus() -> float | None:
    """Return the CPU quota if it is less than the CPUs on which this process may run, and otherwise None."""
    quota = cpu_quota()
    return quota if quota is not None and quota < len(allowed_cpus()) else None
