"""Measures the cost of a nonzero and of a sample in each native kernel, in nonzeros of per-sample SGD.

    python -m experiments.benchmarks.relative_costs

The results are the values of `Kernel.relative_cost` and `relative_sample_cost`. One core visits rows like those of RCV1
in random order, in float32, without locks. Kernels take turns, and each figure is a low quantile of the parts of
passes, since other activity of the machine can only slow them down.

The unit is what a calibration measures: the time of SGD for rows of 75 nonzeros, divided by 75. The time that a kernel
takes longer than SGD for a sample without nonzeros, extrapolated from rows of two lengths, is its cost of a sample,
unless it is negative. The rest of its time for rows of 75 nonzeros is the cost of these.
"""

import json
import os
import time
from collections.abc import Iterator

import torch

from harness.kernels.base import Kernel
from harness.kernels.coordinate_descent import DualKernel, PrimalKernel
from harness.kernels.langevin import LangevinKernel
from harness.kernels.sparse_linear import HINGE, LOGISTIC, SparseLinearKernel
from harness.kernels.variance_reduced import FullGradientKernel, VarianceReducedKernel
from harness.problems.built_in.synthetic import sparse_rows

SAMPLES = 50_000
FEATURES = 47_236
L2 = 1e-4
LENGTHS = (15, 75)  # the mean nonzeros of the short and of the long rows
TURNS = 12  # the passes of each kernel
PARTS = 25  # a pass is timed in this many parts


def kernels(nonzeros: int) -> dict[str, tuple[Kernel, int, int, float]]:
    """Return each kernel's case by name: the kernel, the visits of a pass, its model's length, and its step size."""
    rows, labels = sparse_rows(SAMPLES, FEATURES, nonzeros, label_noise=0.05, seed=0)
    rows = rows.to(torch.float32)
    labels = labels.float()
    plain = SparseLinearKernel(rows, labels, LOGISTIC)
    linear, hinge = (SparseLinearKernel(rows, labels, loss, L2) for loss in (LOGISTIC, HINGE))
    zeros = torch.zeros
    by_samples: dict[str, tuple[Kernel, float]] = {  # the kernels that visit samples, each with its step size
        "sgd": (plain, 0.1),
        "sgd with l2": (linear, 0.1),
        "full_gradient": (FullGradientKernel(plain, zeros(FEATURES), zeros(SAMPLES)), 1 / SAMPLES),
        "svrg": (VarianceReducedKernel(linear, zeros(FEATURES), zeros(SAMPLES)), 0.1),
        "sgld": (LangevinKernel(linear, 1.0), 0.1),
        "dual_coordinate_descent, hinge": (DualKernel(hinge, zeros(SAMPLES)), 1.0),
        "dual_coordinate_descent, logistic": (DualKernel(linear, zeros(SAMPLES)), 1.0),
    }
    cases = {name: (kernel, SAMPLES, FEATURES, step) for name, (kernel, step) in by_samples.items()}
    # Coordinate descent is the other way round: it visits features, and its model has a margin for each sample.
    return cases | {"coordinate_descent": (PrimalKernel(linear, zeros(FEATURES)), FEATURES, SAMPLES, 1.0)}


def seconds(kernel: Kernel, visits: int, size: int, step: float) -> Iterator[float]:
    """Yield the seconds of a visit in each part of a pass. A visit is the work on one sample, or on one coordinate."""
    order = torch.randperm(visits, generator=torch.Generator().manual_seed(0)).int()
    model = torch.zeros(size)
    kernel.warm_up(model)
    for part in order.chunk(PARTS):
        begin_s = time.perf_counter()
        kernel(model, part, step)
        yield (time.perf_counter() - begin_s) / len(part)


def best_s(cases: dict[str, tuple[Kernel, int, int, float]]) -> dict[str, float]:
    """Return the seconds of a visit by kernel."""
    times_s: dict[str, list[float]] = {name: [] for name in cases}
    for _ in range(TURNS):
        for name, case in cases.items():
            times_s[name] += seconds(*case)
    return {name: sorted(visits_s)[len(visits_s) // 20] for name, visits_s in times_s.items()}  # the 5% quantile


def without_nonzeros_s(name: str, lengths: list[dict[str, float]], times: list[dict[str, float]]) -> float:
    """Extrapolate the seconds of a visit to no nonzeros. Both lists have a dict for each of `LENGTHS`, by kernel."""
    short_s, long_s = (by_name[name] for by_name in times)
    short_length, long_length = (by_name[name] for by_name in lengths)
    nonzero_s = (long_s - short_s) / (long_length - short_length)
    return short_s - nonzero_s * short_length


def main() -> None:
    """Print one JSON line."""
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    torch.set_num_threads(1)  # others would have to share the core, and spin on it while they wait for work
    lengths: list[dict[str, float]] = []  # for each of `LENGTHS`, the nonzeros of a visit by kernel
    times: list[dict[str, float]] = []  # the same for its seconds
    for nonzeros in LENGTHS:
        cases = kernels(nonzeros)
        lengths.append({name: len(kernel.indices) / visits for name, (kernel, visits, _, _) in cases.items()})
        times.append(best_s(cases))
    _, long_lengths = lengths
    _, long_times_s = times
    unit_s = long_times_s["sgd"] / long_lengths["sgd"]  # the seconds of a nonzero in SGD
    empty_visits_s = {name: without_nonzeros_s(name, lengths, times) for name in long_times_s}
    costs = {}
    for name, empty_visit_s in empty_visits_s.items():
        sample_cost = max(0.0, empty_visit_s - empty_visits_s["sgd"]) / unit_s
        nonzero_cost = (long_times_s[name] / unit_s - sample_cost) / long_lengths[name]
        costs[name] = {"relative_cost": round(nonzero_cost, 2), "relative_sample_cost": round(sample_cost, 1)}
    print(json.dumps({"sgd_nonzero_s": unit_s, **costs}))


if __name__ == "__main__":
    main()
