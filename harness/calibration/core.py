"""Measures on one core the constants of the simulator's `Roofline`, and the kernels' constants of `SharedMemory`.

The kernel is the sparse logistic one, in float32, on rows with the shape of RCV1. The rows are larger than a core's own
caches, and the model is smaller.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial

import numpy as np
import torch

from hardware.simulated.shared_memory.core_cache import CoreCache
from harness.calibration import probes
from harness.calibration.constant import LOW, MeasuredConstant, repeated
from harness.kernels.access import Access, lock_words
from harness.kernels.sparse_linear import LOGISTIC, SparseLinearKernel
from harness.problems.built_in.synthetic import sparse_rows

SAMPLES, FEATURES, NONZEROS = 200_000, 47_236, 75.0  # rows of 120 MB, a model of 189 KB
FEWER = 40_000  # the number of samples in `forgotten_s`, whose models may be larger than a cache
CHUNK = 8192  # samples per kernel call, as in a usual run
TRIALS = 3  # the repetitions of the peak speeds, and the timed passes of a kernel after its warm-up pass
REPETITIONS = 15  # the repetitions of the kernel's constants
SIDE = 1024  # rows and columns of the matrices whose matmul is timed
LITTLE = 8  # the elements of the smallest operator
LITTLES = 2000  # the number of its calls that are timed
LARGE = 1 << 25  # elements of the largest operator that is timed


def constants(cpu: int) -> Iterator[MeasuredConstant]:
    """Measure one core in a few seconds, and yield the constants of `Roofline`, then those of `SharedMemory`."""
    yield from repeated(partial(peaks, cpu), TRIALS)
    yield from repeated(kernels(cpu), REPETITIONS)


def peaks(cpu: int) -> list[MeasuredConstant]:
    """Measure the speed of torch's largest and smallest operators on a CPU."""
    return _measure_on_core(cpu, _measure_operators)


def kernels(cpu: int) -> Callable[[], list[MeasuredConstant]]:
    """Generate a dataset, and return a function that measures the cost of native kernels on it."""
    return partial(_measure_on_core, cpu, partial(_measure_kernel, *_make_kernel_cases()))


def _measure_on_core(cpu: int, measure: Callable[[], Iterator[MeasuredConstant]]) -> list[MeasuredConstant]:
    measured: list[MeasuredConstant] = []
    probes.on_cores([cpu], [lambda: measured.extend(measure())])
    return measured


def _measure_operators() -> Iterator[MeasuredConstant]:
    """Measure the cost of torch's operators."""
    threads = torch.get_num_threads()
    torch.set_num_threads(1)
    try:
        for dtype in (torch.float32, torch.float64):
            matrix = torch.randn(SIDE, SIDE, dtype=dtype)
            name = str(dtype).removeprefix("torch.")
            flops = 2 * SIDE**3 / warm_s(partial(torch.mm, matrix, matrix))
            yield MeasuredConstant(f"flops_per_s.{name}", flops, f"a matmul of size {SIDE} x {SIDE}")
        large = torch.ones(LARGE)
        bytes_per_s = 2 * LARGE * 4 / warm_s(lambda: torch.neg(large, out=large))
        yield MeasuredConstant("memory_bytes_per_s", bytes_per_s, f"torch.neg of {LARGE >> 20} M elements, in place")
        little = torch.ones(LITTLE)
        call_s = warm_s(lambda: [torch.neg(little) for _ in range(LITTLES)]) / LITTLES
        yield MeasuredConstant("operator_overhead_s", call_s, f"torch.neg of {LITTLE} elements")
    finally:
        torch.set_num_threads(threads)


def _make_kernel_cases() -> tuple[SparseLinearKernel, dict[str, tuple[torch.Tensor, Access]]]:
    """Return a kernel, and the cases in which to time it: by name, an order of the samples and a kind of locking."""
    rows, labels = sparse_rows(SAMPLES, FEATURES, NONZEROS, label_noise=0.05, seed=0)
    kernel = SparseLinearKernel(rows.to(torch.float32), labels.float(), LOGISTIC)
    spin = Access("global_spin", lock_words("global_spin", FEATURES))
    random = torch.from_numpy(np.random.default_rng(0).permutation(SAMPLES).astype(np.int32))
    cases = {"random": (random, Access()), "stored": (torch.arange(SAMPLES, dtype=torch.int32), Access())}
    cases["locked"] = (random, spin)
    return kernel, cases


def _measure_kernel(
    kernel: SparseLinearKernel, cases: dict[str, tuple[torch.Tensor, Access]]
) -> Iterator[MeasuredConstant]:
    """Time the kernel in all cases in turn."""
    times_s = {case: pass_s(kernel, order, access) for case, (order, access) in cases.items()}
    nonzeros = len(kernel.rows.values)
    how = f"sparse logistic, float32, {NONZEROS:g} nonzeros a row"
    yield MeasuredConstant("nonzero_s", times_s["random"] / nonzeros, f"{how}, random rows prefetched")
    ratio = min(1.0, times_s["stored"] / times_s["random"])
    yield MeasuredConstant("sequential_rows", ratio, "rows visited as stored, against random ones")
    lock_s = max(0.0, (times_s["locked"] - times_s["random"]) / SAMPLES)
    yield MeasuredConstant("lock_s", lock_s, "an update under an uncontended spin lock, minus one without a lock")


def throughput_together(cpus: Sequence[int]) -> float:
    """Return the throughput of a core's two hardware threads together, relative to one thread alone."""
    kernel, cases = _make_kernel_cases()
    order = cases["random"][0]
    times = np.zeros((3, TRIALS + 1))  # rows: one thread alone, then the two at once; the first column is a warm-up
    probes.on_cores(cpus[:1], [partial(_time_passes, kernel, order, times[0])])
    probes.on_cores(cpus, [partial(_time_passes, kernel, order, row) for row in times[1:]])
    alone_s, *together_s = np.quantile(times[:, 1:], LOW, axis=1)
    return min(2.0, 2 * float(alone_s / max(together_s)))


def forgotten_s(cpu: int, cache_bytes: int, line_bytes: int) -> float:
    """Return the extra seconds of a pass for each line of the model that was evicted from the core's own cache.

    Args:
        cache_bytes: the size of that cache. Two models are timed: an eighth of this size, and twice this size.
    """
    order = torch.from_numpy(np.random.default_rng(0).permutation(FEWER).astype(np.int32))
    seconds = []
    misses = []
    for num_features in (cache_bytes // 8 // 4, 2 * cache_bytes // 4):  # a weight has 4 bytes
        kernel = uniform_kernel(FEWER, num_features)
        times = np.zeros(TRIALS + 1)
        cache = CoreCache(cache_bytes, line_bytes)  # the simulator's model of the cache counts the misses
        probes.on_cores([cpu], [partial(_time_passes, kernel, order, times)])
        seconds.append(float(np.quantile(times[1:], LOW)))
        model = torch.zeros(num_features)
        passes = [int(cache.misses(model, kernel, order).sum()) for _ in range(2)]
        misses.append(passes[-1])  # the first pass has only filled the cache
    return (seconds[1] - seconds[0]) / (misses[1] - misses[0])


@lru_cache(maxsize=2)
def uniform_kernel(num_samples: int, num_features: int) -> SparseLinearKernel:
    """Return a kernel on rows whose features are all equally frequent."""
    rows, labels = sparse_rows(num_samples, num_features, NONZEROS, label_noise=0.05, seed=0, popularity="uniform")
    return SparseLinearKernel(rows.to(torch.float32), labels.float(), LOGISTIC)


def _time_passes(kernel: SparseLinearKernel, order: torch.Tensor, times: np.ndarray) -> None:
    """Write the seconds of passes over `order` to `times`."""
    for turn in range(len(times)):
        times[turn] = pass_s(kernel, order, Access())


def pass_s(kernel: SparseLinearKernel, order: torch.Tensor, access: Access) -> float:
    """Return the seconds of a kernel's pass over the rows in `order`."""
    weights = torch.zeros(kernel.num_coordinates)
    kernel.warm_up(weights, access)
    chunks = order.split(CHUNK)
    begin_s = time.perf_counter()
    for chunk in chunks:
        kernel(weights, chunk, 0.1, access)
    return time.perf_counter() - begin_s


def warm_s(call: Callable[[], object]) -> float:
    """Return the seconds that a call takes once it is warmed up."""
    call()
    begin_s = time.perf_counter()
    call()
    return time.perf_counter() - begin_s
