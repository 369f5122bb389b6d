"""The costs of cache lines that several cores write, in compiled code.

A line has an owner, the core that wrote it last (or the socket in whose memory it lies), and sharers, the cores that
hold a copy. A core also evicts lines if there are more than its own cache holds: see core_cache.py.

    hit     the core holds the line: no cost beyond the kernel's own
    miss    the line is read from its owner's cache, on the same socket or another; if it was written and evicted
            since, from the cache that the cores of its socket or complex share; else from memory
    claim   the core writes a line of which others hold copies, too: theirs are invalidated first, at the cost of a miss
    clash   the core held the line when it read, and another core has taken it since: the write has to fetch it again

Misses and claims of one update overlap: n of them take sum / outstanding_misses, but at least the longest. Clashes
overlap less, sum / outstanding_clashes: stores leave a core in order, and a core repeats loads that it has done ahead
on a line that it then loses. Atomic operations hardly overlap, whatever they wait for: sum / outstanding_atomics. A
line that cores have written travels to one core at a time: a core that requests it while it is on its way to another
one waits. If lines *migrate*, one that another core has written becomes its reader's own, and the reader's write is no
claim (Stenstrom, Brorsson, Sandberg, ISCA 1993); otherwise reading leaves a copy with both.

In the functions below, `touched` lists the coordinates of a sample, each of which has `block` parameters. A line holds
2^`shift` parameters, and `base` is the model's first line. `costs` is an `UpdateCosts` of memory_records.py.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from numba import njit

from hardware.simulated.shared_memory.core_cache import NOWHERE, CoreCache, empty, lines_passing, sets_of, use
from hardware.simulated.shared_memory.memory import SharedMemory
from hardware.simulated.shared_memory.memory_sharers import (
    WORD_BITS,
    add_sharer,
    drop_other_copies,
    has_other_sharers,
    holds_line,
    holds_line_alone,
    remove_sharer,
    time_claim_s,
)
from harness.kernels.base import Kernel
from harness.kernels.native import borrowed, inlined

LINE = np.dtype(
    [
        ("sharers", np.uint64),  # a bit for each core
        ("owner", np.uint64),  # a column of `fetch_s`
        ("free_s", np.float64),  # virtual time at which it arrives at the core that requested it last
    ]
)


class Lines(NamedTuple):
    """The cache lines of all models, and the cores that hold them.

    Args:
        state: LINE records.
        cached: the lines in each set of each core's own cache, the last used first, shape (cores, sets, ways); no sets
            if no line is ever evicted.
        set_of: the set of each line, shape (lines,); empty if no line is ever evicted.
        passed: NOWHERE + the number of lines of rows that have passed through each core's cache, shape (cores,).
        remote: for each core, bits of the cores on other sockets, shape (cores,).
        fetch_s: seconds to fetch a line, by reader and owner; the last columns are fetches from memory: shape (cores,
            cores + sockets).
        forgotten_s: seconds to fetch a line that its owner's cache has evicted, shape (readers, owners).
        claim_s: seconds to invalidate copies, by whether some are on other sockets, shape (2,).
        outstanding_misses, outstanding_clashes, outstanding_atomics: how many of each overlap.
        migrates: whether a written line becomes its reader's own.
        wide: the sharers of each line on a large machine, in place of `remote`, `claim_s` and those in `state`; see
            memory_sharers.py.
    """

    state: np.ndarray
    cached: np.ndarray
    set_of: np.ndarray
    passed: np.ndarray
    remote: np.ndarray
    fetch_s: np.ndarray
    forgotten_s: np.ndarray
    claim_s: np.ndarray
    outstanding_misses: float
    outstanding_clashes: float
    outstanding_atomics: float
    migrates: bool
    wide: np.ndarray | None = None


@inlined
def _cache_line(lines: Any, core: int, line: int) -> None:
    """Put a line into a core's cache, evicting another one."""
    _, evicted = use(lines.cached, core, lines.set_of[line], line)
    if evicted < NOWHERE:  # a line of a model, and not of a row
        remove_sharer(lines, lines.wide, evicted, core)


@inlined
def pass_row(lines: Any, core: int, row_lines: Any, nonzeros: int) -> None:
    """Let a row pass through a core's cache, to be read once."""
    sets = np.uint64(lines.cached.shape[1])
    if sets == 0:
        return
    for _ in range(lines_passing(row_lines, nonzeros)):
        lines.passed[core] += np.uint64(1)
        _, evicted = use(lines.cached, core, lines.passed[core] % sets, lines.passed[core])
        if evicted < NOWHERE:
            remove_sharer(lines, lines.wide, evicted, core)


@inlined
def _read_held_for_ever(lines: Any, core: int, line: int) -> float:
    """Do what `read_line` does if no cache ever evicts, without branches: hits and misses alternate unpredictably."""
    owner = lines.state[line].owner
    is_held = holds_line(lines, lines.wide, line, core)
    written = owner < len(lines.cached)  # the owner is a core, and not a socket's memory
    alone = holds_line_alone(lines, lines.wide, line, owner)
    moves = lines.migrates & written & (not is_held) & alone
    add_sharer(lines, lines.wide, line, core, moves)
    lines.state[line].owner = np.uint64(core) if moves else owner
    return 0.0 if is_held else lines.fetch_s[core, owner]


@inlined
def read_line(lines: Any, core: int, line: int) -> float:
    """Let a core hold a line, and return the seconds of the miss, 0 for a hit."""
    if lines.cached.shape[1] == 0:
        return _read_held_for_ever(lines, core, line)
    _cache_line(lines, core, line)
    if holds_line(lines, lines.wide, line, core):
        return 0.0
    owner = lines.state[line].owner
    written = owner < len(lines.cached)  # the owner is a core, and not a socket's memory
    evicted = written and not holds_line(lines, lines.wide, line, owner)
    moves = written and lines.migrates and holds_line_alone(lines, lines.wide, line, owner)
    if moves:
        drop_other_copies(lines, lines.wide, line, core)
    add_sharer(lines, lines.wide, line, core, moves)
    if evicted or moves:
        lines.state[line].owner = core
    return lines.forgotten_s[core, owner] if evicted else lines.fetch_s[core, owner]


@inlined
def write_line(lines: Any, core: int, line: int) -> tuple[float, bool]:
    """Make a core the only holder of a line that it has read before; return the seconds, and whether it was a clash."""
    if lines.cached.shape[1]:  # the caches are finite
        drop_other_copies(lines, lines.wide, line, core)
        _cache_line(lines, core, line)
    owner = lines.state[line].owner
    is_held = holds_line(lines, lines.wide, line, core)
    shared = has_other_sharers(lines, lines.wide, line, core)
    claim_s = time_claim_s(lines, lines.wide, line, core)
    add_sharer(lines, lines.wide, line, core, True)
    lines.state[line].owner = np.uint64(core)
    fetch_s = lines.fetch_s[core, owner]  # all are looked up, one is used: no branches, as above
    forgotten_s = lines.forgotten_s[core, core]
    clash = (not is_held) & shared & (owner < np.uint64(len(lines.cached))) & (owner != np.uint64(core))
    miss_s = fetch_s if clash else forgotten_s
    return (claim_s if is_held else miss_s), clash


@inlined
def arrival_s(lines: Any, line: int, cost_s: float, now_s: float) -> float:
    """Return the seconds until a line arrives that is read or written at this cost, after earlier requests for it."""
    free_s = lines.state[line].free_s
    moved = (cost_s > 0.0) & (lines.state[line].owner < np.uint64(len(lines.cached)))  # a miss on a written line
    begin_s = max(now_s, free_s)
    lines.state[line].free_s = begin_s + cost_s if moved else free_s
    return begin_s - now_s + cost_s if moved else cost_s


@inlined
def _locate_lines(base, j, block, shift):
    """Return the first and last line of a coordinate: `block` parameters, 2^shift to a line, model at `base`."""
    first = np.uint64(np.uint32(j)) * block
    return base + (first >> shift), base + ((first + block - np.uint64(1)) >> shift)


@inlined
def read_lines_s(lines, base, core, touched, nonzeros, costs, now_s):
    """Let `core` hold every line it reads, and a row with this many nonzeros pass; return the stall in seconds."""
    pass_row(lines, core, costs.row_lines, nonzeros)
    total = last_s = 0.0
    if costs.block == 1:  # a loop of its own, as each coordinate lies in one line
        for j in touched:
            line = base + (np.uint64(np.uint32(j)) >> costs.line_shift)
            cost = read_line(lines, core, line)
            total += cost
            last_s = max(last_s, arrival_s(lines, line, cost, now_s))
        return max(last_s, total / lines.outstanding_misses)
    for j in touched:
        first, last = _locate_lines(base, j, costs.block, costs.line_shift)
        for line in range(first, last + np.uint64(1)):
            cost = read_line(lines, core, line)
            total += cost
            last_s = max(last_s, arrival_s(lines, line, cost, now_s))
    return max(last_s, total / lines.outstanding_misses)


@inlined
def count_awaited_lines(lines, base, core, touched, block, shift):
    """Return the number of lines that `core` has to fetch or claim before it can write these ascending coordinates."""
    previous = NOWHERE
    count = 0
    for j in touched:
        first, last = _locate_lines(base, j, block, shift)
        count += (first != previous) & (not holds_line_alone(lines, lines.wide, first, core))
        while first < last:
            first += np.uint64(1)
            count += not holds_line_alone(lines, lines.wide, first, core)
        previous = last
    return count


@inlined
def write_lines_s(lines, base, core, touched, block, shift, now_s):
    """Make `core` the only holder of every line it writes; return the stall in seconds."""
    missed = clashed = last_s = 0.0
    if block == 1:
        for j in touched:
            line = base + (np.uint64(np.uint32(j)) >> shift)
            cost, clash = write_line(lines, core, line)
            missed += 0.0 if clash else cost
            clashed += cost if clash else 0.0
            last_s = max(last_s, arrival_s(lines, line, cost, now_s))
        return max(last_s, missed / lines.outstanding_misses + clashed / lines.outstanding_clashes)
    for j in touched:
        first, last = _locate_lines(base, j, block, shift)
        for line in range(first, last + np.uint64(1)):
            cost, clash = write_line(lines, core, line)
            missed += 0.0 if clash else cost
            clashed += cost if clash else 0.0
            last_s = max(last_s, arrival_s(lines, line, cost, now_s))
    return max(last_s, missed / lines.outstanding_misses + clashed / lines.outstanding_clashes)


@inlined
def add_atomically_s(lines, base, core, touched, block, shift, now_s):
    """Make `core` the only holder of every line it adds to, one after the other; return the stall in seconds."""
    total = waited = 0.0
    for j in touched:
        first, last = _locate_lines(base, j, block, shift)
        for line in range(first, last + np.uint64(1)):
            cost, _ = write_line(lines, core, line)
            total += cost
            waited = max(waited, arrival_s(lines, line, cost, now_s) - cost)
    return waited + total / lines.outstanding_atomics


@njit(nogil=True, cache=True)
def _read_ranges_s(lines: Any, core: int, ranges: np.ndarray, now_s: float) -> float:
    """Read ranges of lines, whose misses overlap like those of one sample; return the stall in seconds."""
    lines = borrowed(lines)
    totals = np.zeros(len(ranges))
    longest_s = 0.0
    for number in range(len(ranges)):
        for line in range(ranges[number, 0], ranges[number, 1]):
            cost = read_line(lines, core, line)
            totals[number] += cost
            longest_s = max(longest_s, arrival_s(lines, line, cost, now_s))
    return max(longest_s, totals.sum() / lines.outstanding_misses)


@njit(nogil=True, cache=True)
def _write_ranges_s(lines: Any, core: int, ranges: np.ndarray, now_s: float) -> float:
    """Write ranges of lines, whose misses overlap like those of one sample; return the stall in seconds."""
    lines = borrowed(lines)
    totals = np.zeros(len(ranges))
    longest_s = 0.0
    for number in range(len(ranges)):
        for line in range(ranges[number, 0], ranges[number, 1]):
            cost, _ = write_line(lines, core, line)
            totals[number] += cost
            longest_s = max(longest_s, arrival_s(lines, line, cost, now_s))
    return max(longest_s, totals.sum() / lines.outstanding_misses)


class CacheLines:
    """All cache lines of a simulated machine that its ranks share. Ranks on one core share its cache.

    Attributes:
        native: the arrays for the compiled functions. Its caches evict nothing until the tensors exceed one of them.
    """

    def __init__(self, memory: SharedMemory, num_ranks: int) -> None:
        self._memory = memory
        self._capacity = memory.cache_bytes // memory.line_bytes
        ranks = list({memory.core(rank): rank for rank in range(num_ranks)}.values())  # one for each core
        num_cores = len(ranks)
        sockets = range(memory.sockets)
        fetch_s = [
            [*(memory.fetch_s(rank, owner) for owner in ranks), *(memory.load_s(rank, home) for home in sockets)]
            for rank in ranks
        ]
        self._core_of_socket = {memory.socket(rank): memory.core(rank) for rank in ranks}
        self._own: dict[int, CoreCache] = {}  # by core, for models that only one rank uses
        is_wide = num_cores > WORD_BITS or memory.cores_per_complex is not None
        self.native = Lines(
            state=np.zeros(0, LINE),
            cached=np.zeros((num_cores, 0, 0), np.uint64),
            set_of=np.zeros(0, np.int64),
            passed=np.full(num_cores, NOWHERE),
            remote=np.array([0 if is_wide else self._mask_remote_cores(rank, ranks) for rank in ranks], np.uint64),
            fetch_s=np.array(fetch_s),
            forgotten_s=np.array([[memory.forgotten_s(rank, owner) for owner in ranks] for rank in ranks]),
            claim_s=np.array([memory.same_socket_s, memory.cross_socket_s], float),
            outstanding_misses=float(memory.outstanding_misses),
            outstanding_clashes=float(memory.outstanding_clashes),
            outstanding_atomics=float(memory.outstanding_atomics),
            migrates=memory.migrates,
            wide=np.zeros((0, -(-num_cores // WORD_BITS)), np.uint64) if is_wide else None,
        )

    def add(self, num_bytes: int, node: int | None) -> int:
        """Add lines for a tensor that begins on a line, and return the first one.

        Args:
            node: the memory node in which the tensor lies; None follows the memory's policy.
        """
        memory = self._memory
        num_cores = len(self.native.cached)
        first = len(self.native.state)
        count = -(-num_bytes // memory.line_bytes)  # rounds up
        fresh = np.zeros(count, LINE)
        fresh["owner"] = num_cores + memory.homes(count, node)  # the sockets' memories are numbered after the cores
        self.native = self.native._replace(state=np.concatenate([self.native.state, fresh]))
        if self.native.wide is not None:
            self.native = self.native._replace(wide=np.pad(self.native.wide, ((0, count), (0, 0))))
        if first + count > self._capacity:
            if not len(self.native.set_of):
                self._limit_caches(first)
            sets = sets_of(count, self.native.cached.shape[1], memory.line_bytes, first)
            self.native = self.native._replace(set_of=np.concatenate([self.native.set_of, sets]))
        return first

    def warm_up(self) -> None:
        """Move each socket's lines from its memory to its shared cache if they fit, as writing them would."""
        owners = self.native.state["owner"]
        for socket, core in self._core_of_socket.items():
            at_home = owners == len(self.native.cached) + socket
            if at_home.sum() * self._memory.line_bytes <= (self._memory.shared_cache_bytes or np.inf):
                owners[at_home] = core

    def read_s(self, rank: int, ranges: Sequence[tuple[int, int]], now_s: float) -> float:
        """Let a rank hold the lines from first to stop - 1 of each range; return the stall in seconds."""
        core = self._memory.core(rank)
        return _read_ranges_s(self.native, core, np.array(ranges, np.uint64).reshape(-1, 2), now_s)

    def write_s(self, rank: int, ranges: Sequence[tuple[int, int]], now_s: float) -> float:
        """Make a rank the only holder of lines, first to stop - 1 of each range; return the stall in seconds."""
        core = self._memory.core(rank)
        return _write_ranges_s(self.native, core, np.array(ranges, np.uint64).reshape(-1, 2), now_s)

    def forgotten_s(self, rank: int, model: torch.Tensor, kernel: Kernel, samples: torch.Tensor) -> float:
        """Return the extra seconds of a kernel on a rank's own model because its cache cannot hold the model."""
        memory = self._memory
        if model.nbytes * (memory.threads_per_core if memory.pairs else 1) <= memory.cache_bytes:
            return 0.0
        cache = self._own.setdefault(memory.core(rank), CoreCache(memory.cache_bytes, memory.line_bytes))
        misses = cache.misses(model, kernel, samples)
        miss_s = memory.shared_cache_s
        return float(np.maximum(miss_s * (misses > 0), misses * miss_s / memory.outstanding_misses).sum())

    def _limit_caches(self, count: int) -> None:
        """Switch to caches of finite size. Until now each core kept all that it read of `count` lines."""
        memory = self._memory
        num_cores = len(self.native.cached)
        self.native.state["sharers"] = 0
        if self.native.wide is not None:
            self.native.wide.fill(0)
        cached = empty(num_cores, memory.cache_bytes, memory.line_bytes)
        sets = sets_of(count, cached.shape[1], memory.line_bytes, 0)
        self.native = self.native._replace(cached=cached, set_of=sets)

    def _mask_remote_cores(self, rank: int, ranks: Sequence[int]) -> int:
        """Return a bit for each core that is on another socket than the rank."""
        socket = self._memory.socket(rank)
        return sum(1 << core for core, other in enumerate(ranks) if self._memory.socket(other) != socket)
