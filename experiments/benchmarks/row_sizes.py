"""Compares the cost of a nonzero by the size of the data, as measured on one core and as simulated.

    python -m experiments.benchmarks.row_sizes

Per-sample logistic SGD visits the same rows repeatedly, each time in another order, as one worker of `hardware=cpu`
does. Sizes take turns, and each figure is a low quantile of short parts of the passes, since other activity of the
machine can only slow them down. The simulator gets the sizes and latencies of this machine's caches, and the cost of a
nonzero in the largest data, in random order and in that of storage; all costs between these follow from its rules.
Prints one JSON line.

On an EPYC 7003, the simulated cost is off by -16 to +44% for data near the cache's size.
"""

import json
import math
import os
import time

import numpy as np
import torch

from harness.calibration import probes
from harness.calibration.memory import cache_size
from harness.kernels.sparse_linear import LOGISTIC, SparseLinearKernel
from harness.problems.built_in.synthetic import sparse_rows
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.settings.composing import composed

FEATURES = 47_236
NONZEROS = 75.0
ROW_BYTES = 612  # 75 nonzeros of 8 bytes, and the row's beginning
SIZES = [2**exponent << 10 for exponent in range(7, 18)]  # bytes of data: 128 KiB to 128 MiB
PART = 256  # rows that are timed together
ROUNDS = 3  # turns of each size
VISITS = 60_000  # rows that are visited in a turn
LOW = 0.1  # the quantile of the parts' times that is used


def kernels() -> dict[int, SparseLinearKernel]:
    """Return a kernel for each size of data."""
    by_size = {}
    for size in SIZES:
        rows, labels = sparse_rows(size // ROW_BYTES, FEATURES, NONZEROS, label_noise=0.05, seed=0)
        by_size[size] = SparseLinearKernel(rows.to(torch.float32), labels.float(), LOGISTIC)
    return by_size


def parts_s(kernel: SparseLinearKernel, shuffled: bool, seed: int) -> list[float]:
    """Return the seconds of a nonzero in each part of all passes except the first."""
    model = torch.zeros(FEATURES)
    count = len(kernel.labels)
    random = np.random.default_rng(seed)
    kernel.warm_up(model)
    passes = [random.permutation(count) if shuffled else np.arange(count) for _ in range(2 + VISITS // count)]
    seconds = []
    for samples in torch.from_numpy(np.concatenate(passes).astype(np.int32)).split(PART):
        begin_s = time.perf_counter()
        kernel(model, samples, 0.01)
        seconds.append((time.perf_counter() - begin_s) / kernel.nonzeros(samples))
    return seconds[math.ceil(count / PART) : -1]  # without the first pass, and the last part, which may be short


def measured(shuffled: bool, kernels: dict[int, SparseLinearKernel]) -> dict[int, float]:
    """Return the measured seconds of a nonzero by size."""
    seconds: dict[int, list[float]] = {size: [] for size in kernels}
    for turn in range(ROUNDS):
        for size, kernel in kernels.items():
            seconds[size] += parts_s(kernel, shuffled, turn)
    return {size: float(np.quantile(times, LOW)) for size, times in seconds.items()}


def latency_s(size: int) -> float:
    """Return the seconds to fetch a cache line from this many bytes, one line at a time."""
    memory = np.zeros(size // 8, np.int64)
    last = np.zeros(1, np.int64)  # receives the line at which a walk ends
    probes.lay_ring(memory)  # links the cache lines into a random tour, which `chase_ns` walks
    return 1e-9 * min(float(probes.chase_ns(memory, size // 64, last)) for _ in range(5))


def simulated(size: int, constants: dict[str, float]) -> float:
    """Return the seconds of a nonzero in the third epoch of simulated SGD. `constants` are settings of the hardware."""
    problem = ["problem=logistic_regression", f"problem.synthetic_samples={size // ROW_BYTES}"]
    problem += ["problem.test_fraction=0", "tracking=none"]
    settings = [f"hardware.{name}={value}" for name, value in constants.items()]
    run_s = []
    for epochs in (2, 3):
        budget = [f"budget.epochs={epochs}", "budget.observations=1"]
        config = composed(["algorithm=sgd", "hardware=sim_cpu", *problem, *budget, *settings], as_hydra=True)
        setup, _ = check_setup(build_setup(config))
        run_s.append(setup.machine.execute(make_program(setup), lambda samples: None).run_s)
    kernel = setup.problem.kernel
    assert kernel is not None
    return (run_s[1] - run_s[0]) / len(kernel.indices)  # a run of three epochs, less one of two


def main() -> None:
    """Print one JSON line."""
    cpu = min(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {cpu})
    own_bytes = cache_size(cpu, 2)  # the core's own cache, of level 2
    shared_bytes = cache_size(cpu, 3)
    data = kernels()
    largest = SIZES[-1]
    shuffled_s = measured(shuffled=True, kernels=data)
    stored_s = measured(shuffled=False, kernels={largest: data[largest]})[largest]
    constants = {
        "compute.nonzero_s": shuffled_s[largest],
        "memory.sequential_rows": min(1.0, stored_s / shuffled_s[largest]),
        "memory.cache_bytes": own_bytes,
        "memory.shared_cache_bytes": shared_bytes,
        "memory.shared_cache_s": latency_s(4 * own_bytes),  # more than the core's own cache holds
        "memory.local_memory_s": latency_s(8 * shared_bytes),  # more than the shared cache holds
        "memory.remote_memory_s": 1.0,  # there is one socket
    }
    curves = {"measured": shuffled_s, "simulated": {size: simulated(size, constants) for size in SIZES}}
    by_kib = {}
    for name, curve in curves.items():
        by_kib[name] = {size // 1024: round(1e9 * nonzero_s, 2) for size, nonzero_s in curve.items()}
    rounded = {name: float(f"{value:.3g}") for name, value in constants.items()}
    print(json.dumps({"benchmark": "row_sizes", "ns_per_nonzero_by_kib": by_kib, "constants": rounded}))


if __name__ == "__main__":
    main()
