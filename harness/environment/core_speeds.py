"""Finds the slow cores of a processor that has several kinds, as most laptops do.

    Intel on Linux   /sys/devices/cpu_core/cpus lists the performance cores, and only hybrid processors have this file
    Arm on Linux     each CPU has a `cpu_capacity`
    AMD on Linux     compact cores have a lower `cpufreq/cpuinfo_max_freq`
    macOS            `hw.perflevel0` describes the fastest kind, and `hw.perflevel1` is fast if it is named Performance

Cores of one kind differ too: with Turbo Boost Max 3.0 a few reach 4.8 GHz, and the others 4.6. So slow cores begin only
at a gap in the sorted speeds. A virtual machine usually shows none of this, and then all its cores count as fast.
"""

from collections.abc import Mapping, Set
from itertools import pairwise
from pathlib import Path

from harness.environment.system import parse_cpu_list, read_sysctl

SYSFS = Path("/sys/devices/system")
GAP = 0.8  # a slow core has less than this fraction of the speed of the slowest fast one


def find_slow_cpus(allowed: Set[int], root: Path = SYSFS) -> tuple[int, ...]:
    """Return those of the allowed hardware threads that belong to slow cores; none unless some others are fast.

    Args:
        root: the folder with the kernel's `cpu` folder.
    """
    fast = _find_fast_cpus(root) & allowed
    return tuple(sorted(allowed - fast)) if fast else ()


def _find_fast_cpus(root: Path) -> set[int]:
    """Return the hardware threads of the fast cores; an empty set if the system shows no kinds."""
    if num_fast := _count_fast_cpus_of_mac():
        return set(range(num_fast))  # only their number matters, since macOS pins no thread
    if listed := _read_text(root.parent / "cpu_core" / "cpus"):
        return set(parse_cpu_list(listed))
    for name in ("cpu_capacity", "cpufreq/cpuinfo_max_freq"):
        if fast := _cut_at_gap(_read_speeds(root, name)):
            return fast
    return set()


def _count_fast_cpus_of_mac() -> int:
    """Return the number of super and performance cores; 0 if this is no Mac, or if it shows no kinds.

    The second kind of an M5 Max is named Performance, and reaches 4.4 GHz where its super cores reach 4.6.
    """
    counts = [read_sysctl("hw.perflevel0.logicalcpu")]
    if read_sysctl("hw.perflevel1.name") == "Performance":
        counts.append(read_sysctl("hw.perflevel1.logicalcpu"))
    return sum(int(count) for count in counts if count.isdigit())


def _read_speeds(root: Path, name: str) -> dict[int, int]:
    """Return the number in a file of each CPU that is online; {} if one of them lacks it."""
    speeds = {}
    for cpu in parse_cpu_list(_read_text(root / "cpu" / "online")):
        text = _read_text(root / "cpu" / f"cpu{cpu}" / name)
        if not text.isdigit() or int(text) == 0:
            return {}
        speeds[cpu] = int(text)
    return speeds


def _cut_at_gap(speeds: Mapping[int, int]) -> set[int]:
    """Return the CPUs above the highest gap in their speeds; an empty set if there is no gap."""
    for faster, slower in pairwise(sorted(speeds.values(), reverse=True)):
        if slower < GAP * faster:
            return {cpu for cpu, speed in speeds.items() if speed >= faster}
    return set()


def _read_text(path: Path) -> str:
    try:
        return path.read_text().strip()
    except OSError:
        return ""
