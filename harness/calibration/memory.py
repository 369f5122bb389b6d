"""Measures the constants of the simulator's `SharedMemory` on this machine, two cores at a time.

The functions up to `mutexes` report constants. The later ones take the times, mostly with the loops of probes.py.
Each constant is measured under the conditions that the simulator assumes: if the simulator lets misses overlap, the
constant comes from misses that overlap in the same way. No constant is fitted to an algorithm.

A *line* is a cache line. In an *update*, a core reads k random lines out of n, and then writes them. If two cores
update the same lines in step, they delay each other in two ways, whose probabilities follow from the simulator's rules:

    miss    a line that the core reads was last touched by the other core     probability 1 / (2 - q)
    clash   the other core takes the line between the read and the write      probability q

Here q = 1 - (1 - 1/n)^k is the fraction of all lines that an update touches. Since it may draw a line twice, there are
d = n q / k distinct lines per requested line. So sharing adds d / (2 - q) misses and d q clashes per requested line.
`contention` measures this delay at n = `HOT` and n = `WARM`, and solves the two equations for the two costs. A third n
in between, `MIXED`, gives the cost of a clash for atomic additions, whose misses cost the same as plain ones.
"""

import math
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import combinations
from pathlib import Path

import numpy as np
import torch

from hardware.real.cores.placement import allocate
from hardware.real.cores.topology import Topology
from hardware.simulated.shared_memory.memory import THREADS
from harness.calibration import core, probes
from harness.calibration.constant import LOW, MeasuredConstant, repeated
from harness.calibration.mutex_timing import time_mutex
from harness.environment.system import is_linux, may_pin, read_sysctl
from harness.errors import UserError
from harness.kernels.access import lock_words
from harness.kernels.native import SPINS
from harness.terminal.numbers import written

TOUCHED = 64  # the number of cache lines that an update reads and then writes
HOT = 64  # with this many shared lines, two cores always contend
MIXED = 512  # with this many they often contend
WARM = 4096  # with this many they seldom contend; the lines still fit into a core's cache
UPDATES = 128  # the number of updates in a round
ROUNDS = 60  # the number of rounds, which are timed one by one, in a measurement
IN_A_ROW = 6  # consecutive rounds of one case, of which the first warms the caches; must divide ROUNDS
LEAST_S = 1e-10  # the cost of a line that is too cheap to measure; less than a clock cycle
REPETITIONS = 7  # the repetitions of every measurement except main memory's
MEMORY_BYTES = 1 << 30  # larger than a core's own caches
STRIDE = 127  # `from_memory` follows pointers through one of this many lines; odd, so that it meets all cache sets
MOST_CLAIMS = 16  # the most invalidations of other cores' copies of lines that a core is assumed to overlap
MOST_MISSES = 24  # the most cache misses that a core is assumed to overlap
NUMBERS_PER_LINE = 16  # float32 values per cache line
ONE_CORE = "not measured, since there is one core"
SAME_NODE, SAME_SOCKET, OTHER_SOCKET = range(3)  # the distances between two cores
Pair = tuple[int, int]  # the indices of two CPUs
_SYSFS = Path("/sys/devices/system/cpu")
_SYSCTL = {  # macOS's names, by Linux's name and the level; perflevel0 is the performance cores
    ("coherency_line_size", 0): "hw.cachelinesize",
    ("size", 1): "hw.perflevel0.l1dcachesize",
    ("size", 2): "hw.perflevel0.l2cachesize",
    ("size", 3): "hw.perflevel0.l3cachesize",
}


def constants(topology: Topology) -> Iterator[MeasuredConstant]:
    """Measure all constants of caches, memory and locks, in a few seconds.

    Raises:
        UserError: on a machine with one core, or one that cannot be measured.
    """
    pairs(topology)  # refuses a machine with one core before anything is measured
    yield from layout(topology)
    yield from repeated(partial(between_cores, topology), REPETITIONS)
    yield from repeated(partial(mutexes, topology), REPETITIONS)


def check_system() -> None:
    """Refuse a Linux that does not let threads be bound to cores. Other systems are measured unpinned."""
    instead = "use hardware=sim_cpu, or name the calibration of another machine in TWINCLOCK_CALIBRATION"
    if is_linux() and not may_pin():
        raise UserError(f"calibrating this machine needs sched_setaffinity, which this system denies: {instead}")


def layout(topology: Topology) -> Iterator[MeasuredConstant]:
    """Yield the constants that are measured only once: sockets, cores, sizes of caches, and main memory."""
    check_system()
    yield from read_sizes(topology)
    yield from measure_siblings(topology)
    yield from measure_main_memory(topology)


def read_sizes(topology: Topology) -> Iterator[MeasuredConstant]:
    """Yield the constants that the kernel reports: sockets, cores, hardware threads and the sizes of caches."""
    cpu = topology.cores[0].cpus[0]
    cores = math.ceil(topology.num_cores / topology.num_sockets)
    yield MeasuredConstant("sockets", topology.num_sockets, "processors, or the halves of one with several NUMA nodes")
    yield MeasuredConstant("cores_per_socket", cores, "physical cores that this process may use")
    yield MeasuredConstant("line_bytes", _read_cache_number(cpu, 0, "coherency_line_size"), "reported by the kernel")
    cache_bytes = _read_cache_number(cpu, 2, "size")
    yield MeasuredConstant("cache_bytes", cache_bytes, "second level, the last of a core's own, reported by the kernel")
    yield MeasuredConstant("shared_cache_bytes", cache_size(cpu, 3), "third level, reported by the kernel")
    yield MeasuredConstant(
        "threads_per_core", 1 if _find_siblings(topology) is None else THREADS, "reported by the kernel"
    )


def measure_main_memory(topology: Topology, is_quick: bool = False) -> Iterator[MeasuredConstant]:
    """Measure the latency and the bandwidth with which a core reads its own socket's memory, and another socket's.

    Args:
        is_quick: whether to use less memory if the caches allow it, since a virtual machine takes seconds to map it.
    """
    near, far = pairs(topology) if topology.num_cores > 1 else (topology.cores[0].cpus, None)
    nodes = {core.cpus[0]: core.node for core in topology.cores}
    enough_bytes = max(MEMORY_BYTES // 8, 4 * cache_size(near[0], 3))
    size_bytes = min(MEMORY_BYTES, enough_bytes) if is_quick else MEMORY_BYTES
    local_s, local_bytes_per_s = from_memory(near[0], nodes[near[0]], size_bytes)
    yield MeasuredConstant("local_memory_s", local_s, f"pointers followed through {size_bytes >> 20} MiB")
    yield MeasuredConstant("local_bytes_per_s", local_bytes_per_s, "a sum over as much memory")
    remote_s = local_s
    remote_bytes_per_s = local_bytes_per_s
    if far:
        remote_s, remote_bytes_per_s = from_memory(far[0], nodes[far[1]], size_bytes)
    remote_how = "the same, in another socket's memory" if far else "as local, since there is one socket"
    yield MeasuredConstant("remote_memory_s", max(remote_s, local_s), remote_how)
    yield MeasuredConstant("remote_bytes_per_s", min(remote_bytes_per_s, local_bytes_per_s), remote_how)


def _find_siblings(topology: Topology) -> Sequence[int] | None:
    """Return two hardware threads of one core; None if no core has two."""
    return next((core.cpus[:THREADS] for core in topology.cores if len(core.cpus) >= THREADS), None)


def measure_siblings(topology: Topology) -> Iterator[MeasuredConstant]:
    """Measure the throughput of two hardware threads of a core."""
    pair = _find_siblings(topology)
    throughput = 1.0 if pair is None else core.throughput_together(pair)
    how = "cores have one hardware thread" if pair is None else "the kernel on two threads of a core, and on one"
    yield MeasuredConstant("siblings_throughput", throughput, how)


def between_cores(topology: Topology) -> Iterator[MeasuredConstant]:
    """Measure once the costs of caches, atomic operations and spin locks, which takes milliseconds."""
    if topology.num_cores == 1:
        yield from (MeasuredConstant(f"{where}_socket_s", 0.0, ONE_CORE) for where in ("same", "cross"))
        yield from (MeasuredConstant(f"outstanding_{kind}", 1.0, ONE_CORE) for kind in ("misses", "clashes", "atomics"))
        yield MeasuredConstant("migrates", False, ONE_CORE)
        yield from _measure_within_core(topology.cores[0].cpus[0], overlap=1.0)
        return
    near, far = pairs(topology)
    transfer_s, write_s = transfer(near)
    yield MeasuredConstant("same_socket_s", transfer_s, "pointers followed through lines that another core has written")
    cross_how = "the same, across sockets" if far else "as same_socket_s, since there is one socket"
    yield MeasuredConstant("cross_socket_s", transfer(far)[0] if far else transfer_s, cross_how)
    miss_s, clash_s, atomic_clash_s = contention(near)
    overlap = float(np.clip(transfer_s / miss_s, 1, MOST_MISSES))  # if n misses overlap, each costs 1/n of a transfer
    how = f"{_format_ns(miss_s)} per cache miss, in updates of {WARM} shared lines"
    yield MeasuredConstant("outstanding_misses", overlap, how)
    how = f"{_format_ns(clash_s)} per line lost, in updates of {HOT} shared lines"
    yield MeasuredConstant("outstanding_clashes", max(1.0, transfer_s / clash_s), how)
    how = f"{_format_ns(atomic_clash_s)} per line lost, in atomic updates of {MIXED} shared lines"
    yield MeasuredConstant("outstanding_atomics", max(1.0, transfer_s / atomic_clash_s), how)
    migrates = bool(write_s < max(miss_s / 2, transfer_s / MOST_CLAIMS))  # such a fast write invalidates no copy
    yield MeasuredConstant(
        "migrates", migrates, f"{_format_ns(write_s)} to write a line just read from another core's cache"
    )
    yield from _measure_within_core(near[0], overlap)


def _measure_within_core(cpu: int, overlap: float) -> Iterator[MeasuredConstant]:
    """Measure the constants that need no second core, given how many cache misses overlap."""
    cache_bytes = _read_cache_number(cpu, 2, "size")
    line_bytes = _read_cache_number(cpu, 0, "coherency_line_size")
    evicted_s = core.forgotten_s(cpu, cache_bytes, line_bytes)  # the cost of a line that this cache has evicted
    how = f"{_format_ns(evicted_s)} per miss of the kernel, on a model twice as large as the core's own cache"
    yield MeasuredConstant(
        "shared_cache_s", max(0.0, evicted_s) * overlap, how
    )  # the latency of a miss that overlaps no other
    yield MeasuredConstant("atomic_s", atomic(cpu), "additions to the core's own lines, atomic minus plain")
    spin_s, yield_s = spin(cpu)
    yield MeasuredConstant("spin_s", spin_s, f"{SPINS} polls of a waiting worker")
    yield MeasuredConstant("yield_s", yield_s, "one of the following polls, with sched_yield")


def mutexes(topology: Topology) -> Iterator[MeasuredConstant]:
    """Measure the constants of mutexes once."""
    if topology.num_cores == 1:
        yield from (MeasuredConstant(name, 0.0, ONE_CORE) for name in ("wake_s", "sleep_s", "doze_s", "futex_s"))
        return
    wake_s, sleep_s, doze_s, futex_s = time_mutex(pairs(topology)[0])
    yield MeasuredConstant("wake_s", wake_s, "to release a contended mutex on which a core sleeps")
    yield MeasuredConstant("sleep_s", sleep_s, "from then until that core tries again")
    yield MeasuredConstant("doze_s", doze_s, "after which a core that waits for a mutex had to be woken")
    yield MeasuredConstant("futex_s", futex_s, "to release a mutex before its waiter sleeps, or to try again")


def pairs(topology: Topology) -> tuple[Pair, Pair | None]:
    """Return a near pair of CPUs, on one NUMA node if possible, and a far pair on two sockets (None with one socket).

    Raises:
        UserError: if the machine has fewer than two cores.
    """
    by_distance: dict[int, Pair] = {}
    for first, second in combinations(topology.cores, 2):
        if first.cpus == second.cpus:
            continue
        distance = SAME_NODE
        if first.node != second.node:
            distance = SAME_SOCKET if first.socket == second.socket else OTHER_SOCKET
        by_distance.setdefault(distance, (first.cpus[0], second.cpus[0]))
    if not by_distance:
        raise UserError("calibrating memory needs two cores, and this process may use one: give it more")
    return by_distance[min(by_distance)], by_distance.get(OTHER_SOCKET)


def transfer(cpus: Pair) -> tuple[float, float]:
    """Return the seconds to read a line from another core's cache, and to write it afterwards. Only writes overlap."""
    memory, tour = probes.ring(256)  # each line points to the next one, so that a read waits for the one before
    flag = np.zeros(1, np.int64)  # the two cores take turns by this counter
    sink = np.zeros(1, np.int64)  # receives the result of the reads, so that the compiler keeps them
    times = np.zeros((ROUNDS, 2))  # the ns per line of the reads and of the writes
    write = partial(probes.dirty, flag, memory, tour, ROUNDS)
    read_and_write = partial(probes.dirty_ns, flag, memory, tour, ROUNDS, times, sink)
    probes.on_cores(cpus, [write, read_and_write])
    reads_ns, writes_ns = np.quantile(times, LOW, axis=0)  # slower rounds were interrupted by the system
    return 1e-9 * reads_ns, 1e-9 * writes_ns


def contention(cpus: Pair) -> tuple[float, float, float]:
    """Return the seconds of a miss, of a clash, and of a clash of an atomic addition, each as part of an update.

    No result is less than `LEAST_S`: two virtual CPUs may be threads of one core, for which shared lines cost nothing.
    """
    sizes = ((HOT, False), (WARM, False), (MIXED, True))  # (number of lines, whether additions are atomic)
    seconds = interleaved(cpus, [(lines, shared, atomic) for lines, atomic in sizes for shared in (True, False)])
    hot_s, warm_s, mixed_s = seconds[0::2] - seconds[1::2]  # the delays in each pass: shared lines minus a core's own
    miss_s, clash_s = np.linalg.solve([_count_misses_and_clashes(lines) for lines in (HOT, WARM)], [hot_s, warm_s])
    misses, clashes = _count_misses_and_clashes(MIXED)
    atomic_clash_s = (mixed_s - misses * miss_s) / clashes
    miss, clash, atomic_clash = (float(np.median(passes_s)) for passes_s in (miss_s, clash_s, atomic_clash_s))
    return max(LEAST_S, miss), max(LEAST_S, clash), max(LEAST_S, atomic_clash)


def _count_misses_and_clashes(lines: int) -> tuple[float, float]:
    """Return misses and clashes per requested line, for two cores in step that share this many lines."""
    touched = 1 - (1 - 1 / lines) ** TOUCHED  # q in the module's docstring
    distinct = lines * touched / TOUCHED  # d
    return distinct / (2 - touched), distinct * touched


def interleaved(cpus: Pair, cases: Sequence[tuple[int, bool, bool]]) -> np.ndarray:
    """Time updates by two cores at once. A *pass* runs a few rounds of each case, and passes follow without a pause.

    A hypervisor moves a virtual CPU that has been idle, which can make a shared line ten times as expensive. So two
    times may be subtracted from each other only if they come from the same pass, which takes milliseconds.

    Args:
        cases: for each case, the number of cache lines, whether the cores share them, and whether additions are atomic.

    Returns:
        the seconds per line, shape (cases, passes).
    """
    sizes, shared, atomic = (np.array(column) for column in zip(*cases, strict=True))
    models = np.zeros((len(cases), 2, sizes.max() * NUMBERS_PER_LINE), np.float32)  # a model for each case and core
    shape = (len(cases), ROUNDS // IN_A_ROW, IN_A_ROW)  # (cases, passes, rounds)
    flags = np.zeros((*shape[:2], 1), np.int64)
    times = np.zeros((2, *shape, 2))
    bodies = []
    for core_index in range(2):
        coordinates = np.stack([_draw_coordinates(lines, core_index) for lines in sizes]).reshape(*shape, -1)
        model_index = np.where(shared, 0, core_index)  # in a shared case, both cores update the model of core 0
        arguments = flags, models, model_index, coordinates, TOUCHED, atomic, times[core_index]
        bodies.append(partial(probes.interleaved_ns, *arguments))
    probes.on_cores(cpus, bodies)
    rounds_ns = times[..., 1].max(axis=0) - times[..., 0].min(axis=0)  # from the first core's begin to the last's end
    return 1e-9 * np.quantile(rounds_ns, LOW, axis=2) / (UPDATES * TOUCHED)


def atomic(cpu: int) -> float:
    """Return how many seconds longer an atomic addition takes than a plain one, on lines that no other core uses."""
    model = np.zeros(WARM * NUMBERS_PER_LINE, np.float32)
    times = np.zeros((2, ROUNDS))
    coordinates = _draw_coordinates(WARM, 0)
    for atomically in (False, True):
        body = partial(probes.additions_ns, model, coordinates, atomically, times[int(atomically)])
        probes.on_cores([cpu], [body])
    plain_ns, atomic_ns = np.quantile(times, LOW, axis=1)
    return 1e-9 * max(0.0, float(atomic_ns - plain_ns))


def spin(cpu: int) -> tuple[float, float]:
    """Return how long a worker polls a spin lock without pause, and the time between later polls, in seconds."""
    words = lock_words("global_spin", 0).numpy()
    times = np.zeros((ROUNDS, 2))

    def body() -> None:
        # A worker yields its core between polls only after the first `SPINS` polls.
        for turn in range(ROUNDS):
            times[turn] = SPINS * probes.polls_ns(words, 0, SPINS), probes.polls_ns(words, SPINS, SPINS)

    probes.on_cores([cpu], [body])
    spin_ns, yield_ns = np.quantile(times, LOW, axis=0)
    return 1e-9 * float(spin_ns), 1e-9 * float(yield_ns)


def from_memory(cpu: int, node: int, size_bytes: int | None = None) -> tuple[float, float]:
    """Return the latency per line in seconds, and the bytes per second, with which a CPU reads a NUMA node's memory."""
    count = (size_bytes or MEMORY_BYTES) // 8  # int64 words
    tensor, _ = allocate((count,), torch.int64, f"bind:{node}", [node])
    memory = tensor.numpy()
    times = np.zeros(2)
    sink = np.zeros(1, np.int64)
    memory.fill(0)
    probes.lay_ring(memory, STRIDE)  # writes a random tour of pointers, which `chase_ns` follows

    def body() -> None:
        times[1] = probes.stream_ns(memory, sink)  # this comes first, since it evicts the tour from the caches
        times[0] = probes.chase_ns(memory, count // (probes.WORDS * STRIDE), sink)

    probes.on_cores([cpu], [body])
    return 1e-9 * times[0], 8e9 / times[1]  # the times are ns per line of the tour, and ns per word of 8 bytes


def _draw_coordinates(lines: int, seed: int) -> np.ndarray:
    """Return model indices that each begin a random one of `lines` lines; int32, shape (ROUNDS, UPDATES * TOUCHED)."""
    random = np.random.default_rng(seed)
    return (random.integers(0, lines, (ROUNDS, UPDATES * TOUCHED)) * NUMBERS_PER_LINE).astype(np.int32)


def cache_size(cpu: int, level: int) -> int:
    """Return the size in bytes of a CPU's first cache at or above `level`; 0 if there is none."""
    return _read_cache_number(cpu, level, "size", 0)


def _read_cache_number(cpu: int, level: int, name: str, missing: int | None = None) -> int:
    """Return the number `name` of a CPU's first data cache at or above `level`; else `missing`, if that is not None."""
    for folder in sorted((_SYSFS / f"cpu{cpu}" / "cache").glob("index*")):
        kind = (folder / "type").read_text().strip()
        cache_level = int((folder / "level").read_text())
        if kind != "Instruction" and cache_level >= level and (folder / name).exists():
            text = (folder / name).read_text().strip()
            return int(text.rstrip("K")) * (1024 if text.endswith("K") else 1)
    reported = read_sysctl(_SYSCTL[name, level]) if (name, level) in _SYSCTL else None  # macOS has no sysfs
    if reported:
        return int(reported)
    if missing is not None:
        return missing
    raise UserError(f"the kernel does not report the caches of CPU {cpu} ({_SYSFS}): measure on another machine")


def _format_ns(seconds: float) -> str:
    return f"{written(1e9 * seconds, digits=2)} ns"
