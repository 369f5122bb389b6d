"""The shares of time: whose they are, and what real workers count as idle."""

import ctypes
import threading

import pytest
import torch
from composed import execution

from hardware.base import Execution, WorkerReport
from harness.kernels.access import COORDINATES, MUTEX, SERVING, SPIN, TICKET, Access, _libc, lock_words, open_mutex
from harness.kernels.sparse_linear import LOGISTIC, SparseLinearKernel
from harness.problems.built_in.synthetic import sparse_rows
from harness.records.metrics import summarise

ROWS = [{"time/run_s": 10.0, "progress/sample": 1, "progress/update": 1}]


def test_workers_servers_and_data_servers_have_shares_of_their_own():
    seconds = [(9, 1, 0), (7, 1, 2), (1, 2, 7), (0, 1, 9)]
    reports = [WorkerReport(rank, 10.0, *times_s, sent_bytes=5) for rank, times_s in enumerate(seconds)]
    summary = summarise(Execution(workers=reports), ROWS, 1, 2, None, num_data_servers=1)
    expected = {"": (0.8, 0.1, 0.1), "server_": (0.1, 0.2, 0.7), "data_server_": (0.0, 0.1, 0.9)}
    for prefix, shares in expected.items():
        assert [summary[f"perf/{prefix}{name}_frac"] for name in ("compute", "comm", "idle")] == pytest.approx(shares)
    assert summary["comm/bytes_total"] == 20
    assert not [key for key in summarise(Execution(workers=reports), ROWS, 1, 4, None) if "server" in key]


@pytest.mark.parametrize("hardware", ["sim_ethernet", "cpu"])
def test_a_server_that_waits_for_its_worker_is_idle_on_both_clocks(hardware):
    run = "algorithm=parameter_server problem=digits_mlp budget.steps=4 hardware.num_workers=1 tracking=none"
    worker, server = execution(*run.split(), f"hardware={hardware}", "++hardware.stragglers={0:50}").workers
    assert server.idle_s > 0 and server.comm_s > 0 and worker.comm_s > 0


def hold_lock(locking, words):
    """Take the locks as another worker would, and return a function that releases them."""
    if locking == "global_mutex":
        open_mutex(words)
        address = ctypes.c_void_p(words.data_ptr() + 4 * MUTEX)
        _libc.pthread_mutex_lock(address)
        return lambda: _libc.pthread_mutex_unlock(address)
    if locking == "round_robin":
        words[TICKET] += 1
        return lambda: words[SERVING].add_(1)
    held = words[COORDINATES:] if locking == "per_coordinate" else words[SPIN]
    held.fill_(1)
    return held.zero_


@pytest.mark.slow(all_cases=True, except_for=["global_spin"])
@pytest.mark.parametrize("locking", ["global_spin", "global_mutex", "round_robin", "per_coordinate"])
def test_a_kernel_reports_a_wait_only_if_its_lock_was_taken(locking):
    rows, labels = sparse_rows(4, 50, nonzeros_per_sample=5, label_noise=0.0, seed=0)
    kernel = SparseLinearKernel(rows, labels, LOGISTIC)
    access = Access(locking, lock_words(locking, 50))
    waits_s = []

    def update():
        waits_s.append(kernel(torch.zeros(50, dtype=torch.float64), torch.arange(4, dtype=torch.int32), 0.1, access))

    hold_lock(locking, access.words)()
    update()
    assert waits_s == [0.0]
    for pause_s in (0.05, 0.5, 5.0):  # on a busy machine the thread may reach the lock only after its release
        release = hold_lock(locking, access.words)
        thread = threading.Thread(target=update)
        thread.start()
        thread.join(pause_s)
        release()
        thread.join()
        if waits_s[-1] > 0:
            break
    assert waits_s[-1] > 0
