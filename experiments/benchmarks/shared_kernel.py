"""Compares Hogwild's kernel with a loop in C, each in two threads that update one model without locks.

    python -m experiments.benchmarks.shared_kernel

The rows and the loop are those of `kernels`. The loop also runs with a prefetch of the model's cache lines for writing.
Our kernel also runs on a replica for each thread, and on replicas of the hottest coordinates, without merges. All take
turns, and each figure is the median of its passes. It needs two cores and gcc.

On an EPYC (2.45 GHz), `hot_replica` is 0.87x as fast as full replicas.
"""

import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import torch

from algorithms.parts.shared_memory.layout import laid_out
from experiments.benchmarks.kernels import FEATURES, LEARNING_RATE, NONZEROS, SAMPLES, in_c
from harness.kernels.base import Kernel, Model, SplitModel
from harness.kernels.sparse_linear import LOGISTIC, SparseLinearKernel
from harness.problems.built_in.synthetic import sparse_rows

ROUNDS = 41
HOT_COORDINATES = (1024, 4096, 16384)  # the numbers of the most used coordinates of which each thread gets a replica
Pass = Callable[[int, torch.Tensor], object]  # trains for one pass, given a thread's number and its samples


def passes(shared: torch.Tensor, folder: Path) -> dict[str, Pass]:
    """Return the variants of a pass by name. `shared` is the threads' common model, and gcc writes to `folder`."""
    rows, labels = sparse_rows(SAMPLES, FEATURES, NONZEROS, label_noise=0.05, seed=0)
    rows = rows.to(torch.float32)
    labels = labels.float()
    kernel = SparseLinearKernel(rows, labels, LOGISTIC)

    def make_kernel_pass(kernel: Kernel, *models: Model) -> Pass:  # takes a model for each thread
        return lambda thread, samples: kernel(models[thread], samples, LEARNING_RATE)

    def make_c_pass(prefetch_model: bool) -> Pass:
        loop = in_c(rows, labels, folder, prefetch_model)
        if loop is None:
            sys.exit("this benchmark needs gcc")
        return lambda thread, samples: loop(samples, shared)

    by_name = {"c": make_c_pass(prefetch_model=False), "c_prefetching": make_c_pass(prefetch_model=True)}
    by_name["shared"] = make_kernel_pass(kernel, shared, shared)
    by_name["replicas"] = make_kernel_pass(kernel, shared.clone(), shared.clone())
    for count in HOT_COORDINATES:
        # The layout renumbers the coordinates so that the hottest come first. Each thread gets a replica of those.
        slots = torch.full((FEATURES,), -1, dtype=torch.int32)  # each coordinate's place in a replica; -1 for none
        slots[:count] = torch.arange(count, dtype=torch.int32)
        models = (SplitModel(cold=shared, hot=torch.zeros(count), slots=slots, prefix=count) for _ in range(2))
        layout = laid_out(kernel, "as_given", number_bytes=4, seed=0, num_hot=count)
        by_name[f"hot_{count}"] = make_kernel_pass(layout.kernel, *models)
    return by_name


def main() -> None:
    """Print one JSON line."""
    torch.set_num_threads(1)
    cores = sorted(os.sched_getaffinity(0))
    shared = torch.zeros(FEATURES)
    if len(cores) < 2:
        sys.exit("this benchmark needs two cores")
    halves = torch.randperm(SAMPLES, generator=torch.Generator().manual_seed(0), dtype=torch.int32).chunk(2)
    os.sched_setaffinity(0, cores[:1])  # pins this thread to the first core; 0 means the calling thread
    seconds: dict[str, list[float]] = {}
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(1) as other:
        other.submit(os.sched_setaffinity, 0, cores[1:2]).result()  # pins the second thread to the second core
        turns = list(passes(shared, Path(folder)).items())
        for name, run in turns * (ROUNDS + 1):  # the first round warms up, and is left out below
            shared.zero_()
            begin_s = time.perf_counter()
            second = other.submit(run, 1, halves[1])
            run(0, halves[0])
            second.result()
            seconds.setdefault(name, []).append(time.perf_counter() - begin_s)
    epoch_ms = {name: round(1e3 * statistics.median(times[1:]), 2) for name, times in seconds.items()}
    pairs = [("shared", "c"), ("c_prefetching", "c"), *((f"hot_{count}", "replicas") for count in HOT_COORDINATES)]
    ratios = {f"{name}_over_{reference}": round(epoch_ms[name] / epoch_ms[reference], 3) for name, reference in pairs}
    print(json.dumps({"benchmark": "shared_kernel", "rounds": ROUNDS, "ms_per_epoch": epoch_ms, "ratios": ratios}))


if __name__ == "__main__":
    main()
