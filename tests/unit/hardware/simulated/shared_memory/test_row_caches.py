"""Rows that a cache still holds when they are visited again cost no wait for memory."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from composed import execution
from simulated_ranks import KERNELS_ALONE, results, shared_memory

from hardware.simulated.shared_memory.row_caches import RowCache
from harness.kernels.sparse_linear import SQUARES, SparseLinearKernel
from harness.kernels.sparse_rows import SparseRows

ROWS, NONZEROS = 40, 3
ROW_BYTES = 8 + 4 + NONZEROS * (4 + 4)  # where it begins and its label; index and value of each nonzero
MODEL_BYTES = 4 * NONZEROS
ALL_BYTES = ROWS * ROW_BYTES + MODEL_BYTES
KERNEL = SparseLinearKernel(
    SparseRows(
        torch.arange(ROWS + 1) * NONZEROS,
        torch.arange(NONZEROS, dtype=torch.int32).repeat(ROWS),
        torch.ones(ROWS * NONZEROS),
        NONZEROS,
    ),
    torch.ones(ROWS),
    SQUARES,
)
LATENCIES = {"shared_cache_s": 2e-8, "local_memory_s": 8e-8, "remote_memory_s": 8e-8, "outstanding_misses": 1000}
MEMORY = shared_memory(cache_bytes=ALL_BYTES, sequential_rows=0.6, **LATENCIES)
EPOCH_S = ROWS * NONZEROS * 1e-9  # of random rows from memory


@pytest.mark.parametrize(("spare", "held"), [(0, True), (-1, False)])
def test_a_cache_holds_all_rows_or_none(spare, held):
    cache, samples = RowCache(ALL_BYTES + spare), np.arange(ROWS)
    first = np.concatenate([cache.visit(KERNEL, part, MODEL_BYTES) for part in np.array_split(samples, 3)])
    assert not first.any()
    assert cache.visit(KERNEL, samples[::-1], MODEL_BYTES).all() == held


def epochs_s(memory, parts, shared=False, epochs=2):
    """Seconds of each of some epochs of each worker, which has a part of the rows and a model."""

    def body(worker):
        model = worker.memory.shared("model", torch.zeros(NONZEROS)) if shared else torch.zeros(NONZEROS)
        seconds = [worker.clock.now()]
        for _ in range(epochs):
            worker.kernels.run(KERNEL, model, torch.tensor(parts[worker.rank], dtype=torch.int32), 1e-3)
            seconds.append(worker.clock.now())
        return np.diff(seconds)

    return np.array(results(body, len(parts), memory=memory, compute=KERNELS_ALONE))


@pytest.mark.parametrize("shared", [False, True])
def test_cached_rows_cost_as_little_as_sequential_reads_from_the_second_epoch(shared):
    ((first_s, second_s),) = epochs_s(MEMORY, [range(ROWS)], shared)
    assert first_s == pytest.approx(EPOCH_S, rel=0.01 if not shared else 0.7)  # a shared model is cold
    assert second_s == pytest.approx(0.6 * EPOCH_S)


def test_rows_in_the_shared_cache_cost_by_the_ratio_of_latencies():
    small = replace(MEMORY, cache_bytes=ALL_BYTES - 1)
    assert epochs_s(small, [range(ROWS)])[0, 1] == pytest.approx(EPOCH_S)
    with_shared = replace(small, shared_cache_bytes=ALL_BYTES)
    assert epochs_s(with_shared, [range(ROWS)])[0, 1] == pytest.approx((0.6 + 0.4 * 2e-8 / 8e-8) * EPOCH_S)


def test_workers_whose_shards_fit_the_cache_scale_superlinearly():
    half = replace(MEMORY, cache_bytes=ALL_BYTES // 2 + MODEL_BYTES)
    alone_s = epochs_s(half, [range(ROWS)])[0, 1]
    together_s = epochs_s(half, [range(ROWS // 2), range(ROWS // 2, ROWS)])[:, 1]
    assert alone_s / together_s.max() == pytest.approx(2 / 0.6)


def test_hyperthread_siblings_share_one_cache_for_their_rows():
    paired = replace(MEMORY, cache_bytes=ALL_BYTES // 2 + MODEL_BYTES, pin_policy="siblings", threads_per_core=2)
    seconds = epochs_s(paired, [range(ROWS // 2), range(ROWS // 2, ROWS)], shared=True)[:, 1]
    assert seconds == pytest.approx(EPOCH_S)  # of half the rows, at half the speed


def test_cached_rows_of_another_socket_cost_the_same_as_local_rows():
    far = replace(MEMORY, memory_policy="bind:1", remote_bytes_per_s=1e9)
    first_s, second_s = epochs_s(far, [range(ROWS)])[0]
    assert first_s > 2 * EPOCH_S and second_s == pytest.approx(0.6 * EPOCH_S)


def test_a_run_whose_shards_fit_the_caches_has_a_superlinear_speedup():
    """2 MB of rows on two cores of 1 MiB each, whose sockets share no further cache."""
    tiny = [
        "problem=svm",
        "problem.synthetic_samples=3000",
        "problem.synthetic_features=2000",
        "problem.test_fraction=0",
    ]
    chosen = [*tiny, "hardware=sim_cpu", "hardware.memory.shared_cache_bytes=0", "data=sharded", "budget.epochs=20"]
    chosen += ["algorithm=hogwild", "algorithm.sharing=replica_per_worker", "budget.observations=1", "tracking=none"]
    alone, together = (execution(*chosen, f"hardware.num_workers={workers}") for workers in (1, 2))
    assert alone.run_s / together.run_s > 2.2
