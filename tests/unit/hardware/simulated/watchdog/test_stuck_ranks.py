"""Simulated ranks are not suspended inside the locks of Python or torch, and one that is stuck in a user's is named."""

import ctypes
import multiprocessing
import shutil
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property

import pytest
import torch
import torch.distributed as dist
from composed import execution
from simulated_ranks import execute, machine, program, results

from hardware.simulated.watchdog import stuck_ranks
from hardware.simulated.watchdog.stacks import is_taking_lock
from hardware.simulated.watchdog.thread_states import can_read_states
from harness.core.contract.monitor import Monitor
from harness.errors import WorkerFailed

needs_states = pytest.mark.skipif(not can_read_states(), reason="needs /proc/self/syscall")
needs_compiler = pytest.mark.skipif(not shutil.which("g++"), reason="needs g++")


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(stuck_ranks, "TICK_S", 0.02)


def test_ranks_may_wait_inside_a_cached_property():
    class Summed:
        @cached_property
        def total(self):
            dist.all_reduce(ones := torch.ones(1))
            return float(ones)

    assert results(lambda worker: Summed().total, 3) == [3, 3, 3]


@pytest.mark.parametrize("algorithm", ["hogwild", "svrg"])
def test_casts_of_a_shared_model_have_the_times_and_values_that_they_have_without_the_cache(algorithm, monkeypatch):
    run = [f"algorithm={algorithm}", "hardware=sim_numa2", "hardware.num_workers=2", "problem=digits_mlp"]
    run += ["algorithm.autocast=bfloat16", "algorithm.batch_size=256", "budget.epochs=3", "budget.observations=1"]
    cached = execution(*run)
    monkeypatch.setattr(torch, "is_autocast_cache_enabled", lambda: False)  # each weight is cast once anyway
    plain = execution(*run)
    assert (cached.failure, plain.failure) == (None, None)
    assert cached.workers == plain.workers
    assert torch.equal(cached.observations[-1].parameters, plain.observations[-1].parameters)


def test_only_the_entry_of_a_with_statement_counts_as_taking_a_lock():
    answers = []

    class Asking:
        def ask(self, *_):
            answers.append(is_taking_lock(sys._getframe(1)))

        __enter__ = __exit__ = ask

    with Asking():
        Asking().ask()
    assert answers == [True, False, False]


def hold_across_a_barrier(lock):
    with lock:
        dist.barrier()


WAITING_LINE = hold_across_a_barrier.__code__.co_firstlineno + 1


@needs_states
@pytest.mark.parametrize("kind", [threading.Lock, threading.Semaphore, multiprocessing.get_context("fork").Lock])
def test_a_rank_that_waits_for_a_suspended_one_is_named_with_its_line(kind, impatient):
    lock = kind()
    stuck = execute(lambda worker: hold_across_a_barrier(lock), 3)
    assert isinstance(stuck.failure, WorkerFailed)
    assert str(stuck.failure).startswith("rank 1 ")
    assert f"{__name__.rpartition('.')[2]}.py:{WAITING_LINE}" in str(stuck.failure)
    assert "worker.lock" in str(stuck.failure)
    assert lock.acquire(False)


@needs_states
@needs_compiler
def test_a_rank_that_waits_for_a_native_lock_with_the_gil_is_named(impatient):
    libc = ctypes.PyDLL(None)
    mutex = ctypes.create_string_buffer(64)
    lines = []

    def body(worker):
        lines.append(sys._getframe().f_lineno + 1)
        libc.pthread_mutex_lock(mutex)
        try:
            dist.barrier()
        finally:
            libc.pthread_mutex_unlock(mutex)

    failure = str(execute(body, 2).failure)
    assert failure.startswith("rank 1 ")
    assert f".py:{lines[0]}," in failure


@needs_states
def test_a_rank_that_is_slow_or_waits_for_a_slow_thread_is_not_stuck(impatient):
    long_s = 3 * stuck_ranks.STUCK_TICKS * stuck_ranks.TICK_S
    lock = threading.Lock()

    def release_late():
        time.sleep(long_s)
        lock.release()

    def body(worker):
        if worker.rank == 1:
            time.sleep(long_s)
            with ThreadPoolExecutor(1) as pool:
                pool.submit(time.sleep, long_s).result()
                lock.acquire()
                pool.submit(release_late)
                lock.acquire()
        dist.barrier()

    assert execute(body, 2).failure is None


@needs_states
def test_a_doubtful_wait_gets_a_note_and_ends_when_the_run_is_asked_to_stop(impatient):
    notes = []

    class Stopping(Monitor):
        is_stopping = property(lambda self: bool(notes))
        show_note = staticmethod(notes.append)

    lock = threading.Lock()

    def body(worker):
        lock.acquire(timeout=600)
        try:
            dist.barrier()
        finally:
            lock.release()

    failure = machine(2).execute(program(body), Stopping(lambda samples: None)).failure
    assert isinstance(failure, WorkerFailed)
    assert [text.split()[:2] for text in (*notes, str(failure))] == [["rank", "1"]] * 2
