"""Compares the native kernel for sparse logistic SGD with a loop in C and with scikit-learn.

    python -m experiments.benchmarks.kernels

One core visits synthetic rows with the shape of RCV1 in float32, in the order of storage and in random order. The loop
in C does the same; gcc compiles it, if installed. All take turns, and each figure is the median of its passes.

On an EPYC (2.45 GHz), the kernel is as fast as C on unshuffled rows, and 2.9x as fast as scikit-learn.
"""

import ctypes
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import numpy as np
import scipy.sparse
import torch
from sklearn.linear_model import SGDClassifier

from harness.kernels.loop import AHEAD, FURTHER_AHEAD
from harness.kernels.sparse_linear import LOGISTIC, SparseLinearKernel
from harness.kernels.sparse_rows import SparseRows
from harness.problems.built_in.synthetic import sparse_rows

SAMPLES = 100_000
FEATURES = 47_236
NONZEROS = 75.0
LEARNING_RATE = 0.25
ROUNDS = 11
FLAGS = ["-O3", "-march=native", "-ffast-math", "-shared", "-fPIC"]
SOURCE = """
#include <math.h>
#include <stdint.h>
void descend(const int64_t *indptr, const int32_t *indices, const float *values, const float *labels,
             const int32_t *samples, int64_t count, float rate, float *restrict weights) {
    for (int64_t visit = 0; visit < count; visit++) {
        __builtin_prefetch(indptr + samples[visit + FURTHER_AHEAD < count ? visit + FURTHER_AHEAD : count - 1]);
        int32_t sample = samples[visit];
        int64_t start = indptr[sample], stop = indptr[sample + 1];
        if (PREFETCH_MODEL)
            for (int64_t p = start; p < stop; p++) __builtin_prefetch(weights + (uint32_t)indices[p], 1);
        float margin = 0.0f;
        for (int64_t p = start; p < stop; p++) margin += values[p] * weights[(uint32_t)indices[p]];
        int64_t ahead = samples[visit + AHEAD < count ? visit + AHEAD : count - 1];
        __builtin_prefetch(labels + ahead);
        for (int64_t p = indptr[ahead]; p < indptr[ahead + 1]; p += 16) {
            __builtin_prefetch(indices + p);
            __builtin_prefetch(values + p);
        }
        float label = labels[sample];
        float scale = rate * -label / (1.0f + expf(label * margin));
        for (int64_t p = start; p < stop; p++) weights[(uint32_t)indices[p]] -= scale * values[p];
    }
}
"""
Pass = Callable[[], object]


def in_c(
    rows: SparseRows, labels: torch.Tensor, folder: Path, prefetch_model: bool = False
) -> Callable[..., None] | None:
    """Compile the loop in C, and return a function that visits the samples in a given order; None without gcc."""
    if shutil.which("gcc") is None:
        return None
    (folder / "kernel.c").write_text(SOURCE)
    library = folder / f"kernel{prefetch_model:d}.so"
    macros = [f"-DPREFETCH_MODEL={prefetch_model:d}", f"-DAHEAD={AHEAD}", f"-DFURTHER_AHEAD={FURTHER_AHEAD}"]
    subprocess.run(["gcc", *FLAGS, *macros, str(folder / "kernel.c"), "-o", str(library), "-lm"], check=True)
    descend = ctypes.CDLL(str(library)).descend
    descend.argtypes = [ctypes.c_void_p] * 5 + [ctypes.c_int64, ctypes.c_float, ctypes.c_void_p]
    descend.restype = None

    def run(order: torch.Tensor, shared: torch.Tensor | None = None) -> None:
        weights = torch.zeros(rows.num_features) if shared is None else shared
        data = (rows.indptr, rows.indices, rows.values, labels, order)
        descend(*(part.data_ptr() for part in data), len(order), LEARNING_RATE, weights.data_ptr())

    return run


def passes(rows: SparseRows, labels: torch.Tensor, folder: Path) -> dict[str, Pass]:
    """Return the passes that take turns, by name."""
    stored = torch.arange(len(rows), dtype=torch.int32)
    index = torch.from_numpy(np.random.default_rng(0).permutation(len(rows)).astype(np.int32))
    kernel = SparseLinearKernel(rows, labels, LOGISTIC)
    matrix = scipy.sparse.csr_matrix((rows.values.numpy(), rows.indices.numpy(), rows.indptr.numpy().astype(np.int32)))
    signs = labels.numpy()

    def make_kernel_pass(order: torch.Tensor) -> Pass:
        return lambda: kernel(torch.zeros(rows.num_features), order, LEARNING_RATE)

    def make_sklearn_pass(shuffle: bool) -> Pass:
        settings = {"loss": "log_loss", "alpha": 0.0, "learning_rate": "constant", "eta0": LEARNING_RATE}
        model = SGDClassifier(**settings, shuffle=shuffle, fit_intercept=False, max_iter=1, tol=None)
        return lambda: model.fit(matrix, signs)

    by_name = {"storage_order": make_kernel_pass(stored), "index_order": make_kernel_pass(index)}
    by_name["sklearn_unshuffled"] = make_sklearn_pass(shuffle=False)
    by_name["sklearn_default"] = make_sklearn_pass(shuffle=True)
    if (c_pass := in_c(rows, labels, folder)) is not None:
        by_name |= {"c_storage_order": lambda: c_pass(stored), "c_index_order": lambda: c_pass(index)}
    return by_name


def main() -> None:
    """Print one JSON line."""
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})  # run on one core
    torch.set_num_threads(1)  # others would have to share the core, and spin on it while they wait for work
    rows, labels = sparse_rows(SAMPLES, FEATURES, NONZEROS, label_noise=0.05, seed=0)
    rows = rows.to(torch.float32)
    labels = labels.float()
    seconds: dict[str, list[float]] = {}
    with tempfile.TemporaryDirectory() as folder:
        timed = passes(rows, labels, Path(folder))
        for _ in range(ROUNDS + 1):  # the first round warms up
            for name, run in timed.items():
                begin_s = time.perf_counter()
                run()
                seconds.setdefault(name, []).append(time.perf_counter() - begin_s)
    cost_ns = {name: 1e9 * statistics.median(times[1:]) / len(rows.values) for name, times in seconds.items()}
    ratios = {}
    for name in ("sklearn_unshuffled", "sklearn_default"):
        ratios[f"{name}_over_storage_order"] = cost_ns[name] / cost_ns["storage_order"]
    if "c_storage_order" in cost_ns:
        ratios["storage_order_over_c"] = cost_ns["storage_order"] / cost_ns["c_storage_order"]
        ratios["index_order_over_c"] = cost_ns["index_order"] / cost_ns["c_index_order"]
    rounded = {}
    for name, figures in (("ns_per_nonzero", cost_ns), ("ratios", ratios)):
        rounded[name] = {key: round(value, 3) for key, value in figures.items()}
    print(json.dumps({"benchmark": "kernels", "nonzeros": len(rows.values), "rounds": ROUNDS, **rounded}))


if __name__ == "__main__":
    main()
