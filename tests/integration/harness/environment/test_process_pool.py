"""The pool's processes follow the free memory, report their errors and their deaths, and never outlive it."""

import multiprocessing
import operator
import os
import signal
import subprocess
import sys
import threading
import time
from functools import partial

import pool_jobs
import pytest
from commands import ROOT
from patience import PATIENCE_S

from harness.environment import process_pool
from harness.environment.process_pool import ProcessDied, ProcessPool
from harness.environment.processes import has_ended, read_allocated_bytes
from harness.environment.system import allowed_cpus, get_assigned_core

CORES = [min(allowed_cpus()), max(allowed_cpus())]
JOB_BYTES = 200_000_000  # far more than a process has without a job


def make_pool():
    """Return a pool whose jobs are functions."""
    return ProcessPool(operator.call, cores=CORES, context=multiprocessing.get_context("spawn"), death_message="it {}")


def wait_until(condition):
    until_s = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < until_s
        time.sleep(0.01)


def test_calls_run_at_the_same_time_and_each_gets_its_own_results(tmp_path):
    send = (tmp_path / "sent").touch
    with make_pool() as pool:
        first = pool.run_in_order([partial(pool_jobs.wait_for, tmp_path / "sent"), int])
        assert list(pool.run_unordered([send])) == [(send, None)]
        assert list(first) == ["sent", 0]


def test_each_process_has_its_core_and_sees_all_cores_but_no_gpu(monkeypatch):
    monkeypatch.setattr("harness.environment.busy_cpus.cpu_quota", lambda: None)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    with make_pool() as pool:
        jobs = [get_assigned_core, get_assigned_core, allowed_cpus, partial(os.getenv, "CUDA_VISIBLE_DEVICES")]
        assert list(pool.run_in_order(jobs)) == [*CORES, allowed_cpus(), ""]


def test_under_a_quota_the_system_chooses_the_core_and_jobs_keep_the_gpus_that_they_need(monkeypatch):
    monkeypatch.setattr("harness.environment.busy_cpus.cpu_quota", lambda: 0.5)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    context = multiprocessing.get_context("spawn")
    with ProcessPool(operator.call, cores=CORES[:1], context=context, death_message="", needs_devices=True) as pool:
        assert list(pool.run_in_order([get_assigned_core, partial(os.getenv, "CUDA_VISIBLE_DEVICES")])) == [None, "0"]


def test_an_error_reaches_the_parent_with_its_traceback_even_if_it_cannot_be_pickled():
    with make_pool() as pool:
        with pytest.raises(ValueError, match="plain") as raised:
            next(pool.run_in_order([partial(pool_jobs.fail, False)]))
        assert "in fail" in str(raised.value.__cause__)
        with pytest.raises(RuntimeError, match=r"ValueError.*lock"):
            next(pool.run_in_order([partial(pool_jobs.fail, True)]))


def test_processes_leave_interrupts_to_the_parent_but_their_children_do_not():
    interrupts = [partial(signal.raise_signal, number) for number in (signal.SIGINT, signal.SIGTERM)]
    with make_pool() as pool:
        assert list(pool.run_in_order(interrupts)) == [None, None]
        assert next(pool.run_in_order([pool_jobs.terminate_new_children])) == {-signal.SIGTERM}


def test_a_death_fails_only_its_own_job_and_leaves_no_orphan():
    with make_pool() as pool:
        (sleeper,) = pool.run_in_order([pool_jobs.start_sleeper])
        results = pool.run_in_order([partial(signal.raise_signal, signal.SIGKILL), partial(os._exit, 3), int, str])
        for words in ("it was killed by signal 9", "it exited with code 3"):
            with pytest.raises(ProcessDied, match=words):
                next(results)
        assert list(results) == [0, ""]
        wait_until(partial(has_ended, sleeper))


def test_the_end_of_the_block_kills_busy_processes_and_their_children():
    with make_pool() as pool:
        pids = set(pool.run_in_order([os.getpid, os.getpid, pool_jobs.start_sleeper]))
        pool.run_in_order([partial(time.sleep, 600)] * 3)
    assert len(pids) == 3
    wait_until(lambda: all(map(has_ended, pids)))


def test_idle_processes_flush_their_files_and_run_their_exit_handlers_in_the_end(tmp_path, monkeypatch):
    monkeypatch.setattr(process_pool, "EXIT_S", PATIENCE_S)
    with make_pool() as pool:
        next(pool.run_in_order([partial(pool_jobs.write_without_flushing, tmp_path / "log")]))
    assert (tmp_path / "log").read_text() == "kept"
    assert [*tmp_path.iterdir()] == [tmp_path / "log"]


def test_a_job_has_no_terminal_that_could_stop_it():
    with make_pool() as pool:
        session, text = pool.run_in_order([partial(os.getsid, 0), partial(os.read, 0, 1)])
    assert session != os.getsid(0) and text == b""


@pytest.mark.parametrize(("protected", "preempted"), [("", "b"), ("b", "a")])
def test_if_memory_runs_out_a_job_begins_again_and_later_ones_wait(protected, preempted, tmp_path, monkeypatch):
    sizes = []

    def read_and_keep(pid):
        sizes.append(read_allocated_bytes(pid))
        return sizes[-1]

    def measure_free_bytes():
        """Imitate a machine whose memory suffices for one job, but not for two."""
        taken_bytes = sum(sizes)
        sizes.clear()
        return 2 * JOB_BYTES - taken_bytes

    def end_after_preemption():
        try:
            wait_until(lambda: all((tmp_path / name).exists() and (tmp_path / name).read_text() for name in "ab"))
            (tmp_path / "go").touch()
            wait_until(partial(has_ended, int((tmp_path / preempted).read_text())))
        finally:
            (tmp_path / "end").touch()

    monkeypatch.setattr(process_pool, "free_bytes", measure_free_bytes)
    monkeypatch.setattr(process_pool, "read_allocated_bytes", read_and_keep)
    jobs = [partial(pool_jobs.hold_memory, tmp_path, name, JOB_BYTES, "end", name == protected) for name in "abcd"]
    with make_pool() as pool:
        threading.Thread(target=end_after_preemption).start()
        assert list(pool.run_in_order(jobs)) == [JOB_BYTES] * 4
    assert (tmp_path / "began").read_text()[2:] == f"{preempted}cd"
    assert len({(tmp_path / name).read_text() for name in "abcd"}) == 1
    assert pool.was_short_of_memory


@pytest.mark.linux("a signal to a process group when its parent ends")
@pytest.mark.parametrize("start_method", ["forkserver", "spawn"])
def test_busy_processes_and_their_children_end_with_a_killed_parent(start_method):
    code = f"""
import multiprocessing, os, signal
from harness.environment.process_pool import ProcessPool
context = multiprocessing.get_context({start_method!r})
with ProcessPool(os.system, cores={CORES}, context=context, death_message="") as pool:
    list(pool.run_in_order(["sleep 180 &"] * 2))
    pool.run_in_order(["sleep 180"] * 2)
    signal.raise_signal(signal.SIGKILL)
"""
    # The output ends only when all processes have ended.
    ended = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, timeout=120, check=False)
    assert (ended.returncode, ended.stderr) == (-signal.SIGKILL, b"")
