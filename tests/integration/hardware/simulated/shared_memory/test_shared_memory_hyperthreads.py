"""Two simulated workers on the hardware threads of one core share its caches and its execution units."""

from dataclasses import replace

import pytest
import torch
from composed import execution
from simulated_ranks import KERNELS_ALONE, NUMA, execute, machine, results

from hardware.simulated.shared_memory.cache_lines import CacheLines
from harness.errors import UserError
from harness.kernels.access import Access, lock_words
from harness.kernels.sparse_linear import SQUARES, SparseLinearKernel
from harness.kernels.sparse_rows import SparseRows

PAIRED = replace(NUMA, threads_per_core=2, siblings_throughput=1.25, pin_policy="siblings")
SAMPLES = torch.arange(100, dtype=torch.int32)
ROWS = SparseRows(torch.arange(101), torch.zeros(100, dtype=torch.int32), torch.ones(100), 1)  # a nonzero each
KERNEL = SparseLinearKernel(ROWS, torch.ones(100), SQUARES)
ALONE_S = 100 * 1e-9  # of the kernel's nonzeros


def test_ranks_take_both_threads_of_a_core_before_the_next_core():
    assert [PAIRED.core(rank) for rank in range(6)] == [0, 0, 1, 1, 2, 2]
    assert [PAIRED.socket(rank) for rank in (0, 15, 16, 31)] == [0, 0, 1, 1]
    assert [PAIRED.sibling(rank, 3) for rank in range(3)] == [1, 0, None]


def test_the_worker_limit_is_the_number_of_hardware_threads():
    assert machine(None, memory=PAIRED).workers_offered == 32
    assert machine(None, memory=replace(PAIRED, pin_policy="fill")).workers_offered == 16
    with pytest.raises(UserError, match=r"hardware\.num_workers must be <= 32"):
        machine(33, memory=PAIRED)


def test_hyperthread_siblings_need_no_cache_line_transfers():
    lines = CacheLines(PAIRED, 4)
    lines.add(64, node=0)
    assert lines.read_s(1, [(0, 1)], now_s=0.0) == 80e-9  # from memory
    assert lines.write_s(1, [(0, 1)], now_s=1.0) == 0.0
    assert [lines.read_s(rank, [(0, 1)], now_s=2.0) for rank in (0, 2, 3)] == [0.0, 50e-9, 0.0]


def run_s(memory, workers=2, locking="none", shared=True):
    """When each of some workers has done with the same samples."""

    def body(worker):
        words = lock_words(locking, 1)
        words = worker.memory.shared("locks", words) if words.numel() else words
        model = worker.memory.shared("model", torch.zeros(1)) if shared else torch.zeros(1)
        worker.kernels.run(KERNEL, model, SAMPLES, 1e-3, Access(locking, words))
        return worker.clock.now()

    return results(body, workers, memory=memory, compute=KERNELS_ALONE)


@pytest.mark.parametrize("shared", [False, True])
def test_siblings_share_execution_units(shared):
    memory = replace(PAIRED, local_memory_s=0.0)
    assert run_s(memory, 1, shared=shared) == pytest.approx([ALONE_S])
    assert run_s(memory, 3, shared=False) == pytest.approx([ALONE_S * 2 / 1.25] * 2 + [ALONE_S])
    assert run_s(memory, 2, shared=shared) == pytest.approx([ALONE_S * 2 / 1.25] * 2)


def test_a_sibling_that_waits_for_a_lock_leaves_the_core_to_the_other():
    free = replace(PAIRED, local_memory_s=0.0)
    first_s, _ = run_s(free, locking="global_mutex")  # it has the lock again before the other
    # the first update alone begins before the sibling waits
    assert first_s == pytest.approx(ALONE_S * (99 + 2 / 1.25) / 100)


def test_operators_take_longer_if_the_sibling_hyperthread_is_busy():
    def body(worker):
        torch.ones(1000).sum()
        return worker.clock.now()

    costly = replace(KERNELS_ALONE, operator_overhead_s=1.0)
    paired, apart = (results(body, 2, memory=memory, compute=costly) for memory in (PAIRED, NUMA))
    assert paired == pytest.approx([2 / 1.25 * seconds for seconds in apart])


@pytest.mark.slow
def test_two_threads_of_one_core_beat_two_cores_that_contend_for_cache_lines():
    """And the other way round, where a model is too large for conflicts."""

    def throughput(policy, *problem):
        tiny = ["problem=svm", "problem.synthetic_samples=2000", "budget.epochs=1", "budget.observations=1"]
        placed = ["hardware=sim_cpu", "hardware.num_workers=2", f"hardware.memory.pin_policy={policy}"]
        return 1 / execution("algorithm=hogwild", "tracking=none", *placed, *tiny, *problem).run_s

    assert throughput("siblings") > 1.5 * throughput("fill")
    apart = ["problem.synthetic_popularity=uniform", "problem.synthetic_features=4000000"]
    assert throughput("siblings", *apart) < throughput("fill", *apart)


@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"threads_per_core": 1}, "pin_policy"),
        ({"threads_per_core": 4}, "threads_per_core"),
        ({"siblings_throughput": 0.0}, "siblings_throughput"),
        ({"siblings_throughput": 2.5}, "siblings_throughput"),
    ],
)
def test_impossible_core_settings_are_refused(change, field):
    with pytest.raises(UserError) as refusal:
        replace(PAIRED, **change)
    assert refusal.value.field.rpartition(".")[2] == field


def test_the_manifest_has_the_sockets_of_workers_on_sibling_hardware_threads():
    assert execute(lambda worker: None, 4, memory=replace(PAIRED, cores_per_socket=1)).facts["sockets"] == [0, 0, 1, 1]
