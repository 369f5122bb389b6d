"""Real threads run native kernels in compiled stretches. The simulator's loop in Python is the judge."""

import ctypes
import os
import subprocess
import sys
import threading
import time
from dataclasses import dataclass, fields, replace
from typing import NamedTuple

import numpy as np
import pytest
import torch
from composed import setup
from patience import PATIENCE_S

from algorithms.hogwild import Hogwild
from hardware.real.stretches import Stretches
from hardware.real.thread_place import ThreadPlace
from harness.core.contract.monitor import Monitor
from harness.kernels.access import Access, lock_words, open_mutex
from harness.kernels.base import Kernel
from harness.kernels.counting import CountingKernel
from harness.kernels.functions import define
from harness.runner.program.making import make_program
from tests.support.toys import ToyKernel
from twinclock_imports import ROOT

SAMPLES = 2000
TRAINING_SAMPLES = 1800  # a tenth is held out
SMALL = (
    f"problem.synthetic_samples={SAMPLES}",
    "problem.synthetic_features=50",
    "problem.synthetic_nonzeros_per_sample=5",
    "problem.dtype=float64",
    "budget.epochs=3",
    "budget.observations=6",
)
DENSE = "problem=least_squares problem.samples=500 problem.features=5 problem.dtype=float64 budget.epochs=4.5"


def execute(*overrides, algorithm=None, monitor=lambda samples: None):
    """Return the execution of a run, whose algorithm may be replaced by a subclass."""
    composed = setup(*overrides)
    if algorithm is not None:
        settings = {field.name: getattr(composed.algorithm, field.name) for field in fields(composed.algorithm)}
        composed = replace(composed, algorithm=algorithm(**settings))
    return composed.machine.execute(make_program(composed), monitor)


def on_threads(count):
    return ("algorithm=hogwild", *SMALL, "hardware=numa2", f"hardware.num_workers={count}")


@dataclass(frozen=True)
class Counting(Hogwild):
    """Every sample adds the learning rate to one of the parameters."""

    def adapt_kernel(self, kernel):
        count = len(kernel.indptr) - 1
        indices = torch.arange(count, dtype=torch.int32) % kernel.num_coordinates
        return CountingKernel(torch.arange(count + 1), indices, kernel.num_coordinates)


@dataclass(frozen=True)
class OnlyFirstLearns(Counting):
    def step(self, worker):
        time.sleep(0.002)
        return float(worker.rank == 0)


@pytest.mark.parametrize(
    "settings",
    [
        "algorithm=sgd algorithm.batch_size=1",
        "algorithm=hogwild data.order=permuted",
        "algorithm=hogwild algorithm.sharing=replica_per_worker algorithm.merge=ring algorithm.merge_every=70",
        "algorithm=sgld",
        "algorithm=svrg algorithm.sharing=replica_per_worker algorithm.merge_every=70",
        "algorithm=coordinate_descent",
    ],
)
def test_one_thread_has_the_snapshots_of_the_simulator(settings):
    common = [*settings.split(), *DENSE.split(), "algorithm/schedule=cosine", "hardware.num_workers=1"]
    real = execute(*common, "hardware=cpu")
    simulated = execute(*common, "hardware=sim_numa2")
    assert real.failure is None and len(real.observations) > 10
    for ours, judge in zip(real.observations, simulated.observations, strict=True):
        assert (ours.samples, ours.updates) == (judge.samples, judge.updates)
        torch.testing.assert_close(ours.parameters, judge.parameters, rtol=1e-12, atol=1e-14)


@pytest.mark.parametrize("count", [2, 14, 64])
def test_a_snapshot_has_exactly_the_samples_that_it_reports(count):
    settings = ("algorithm.locking=atomic", "algorithm.learning_rate=1")
    execution = execute(*on_threads(count), *settings, algorithm=Counting)
    assert execution.failure is None
    assert [snapshot.milestone for snapshot in execution.observations] == [*range(6)]
    for snapshot in execution.observations:
        assert snapshot.parameters.sum() == snapshot.samples + snapshot.in_flight
    last = execution.observations[-1]
    assert (last.samples, last.in_flight) == (3 * TRAINING_SAMPLES, 0)


@pytest.mark.parametrize(("merge", "share"), [("delta_sum", 1), ("ring", 1), ("average", 1 / 4)])
def test_merges_lose_no_update(merge, share):
    settings = ("algorithm.sharing=replica_per_worker", f"algorithm.merge={merge}", "algorithm.merge_every=37")
    last = execute(*on_threads(4), *settings, "algorithm.learning_rate=1", algorithm=Counting).observations[-1]
    assert last.samples == 3 * TRAINING_SAMPLES
    assert last.parameters.sum() == share * last.samples


def test_the_clock_runs_only_while_all_workers_are_in_compiled_code(monkeypatch):
    call = Kernel.__call__
    seconds = []

    def call_slowly(*arguments, **options):
        time.sleep(0.01)
        begin_s = time.perf_counter()
        waited_s = call(*arguments, **options)
        if options:
            seconds.append(time.perf_counter() - begin_s)
        time.sleep(0.01)
        return waited_s

    call_slowly.__module__ = call.__module__
    monkeypatch.setattr(Kernel, "__call__", call_slowly)
    execution = execute(*on_threads(3))
    assert 0 < execution.observations[-1].time_s <= sum(seconds) / 3


def test_a_users_own_step_runs_on_the_worker_that_takes_the_chunk():
    execution = execute(*on_threads(2), "algorithm.locking=atomic", algorithm=OnlyFirstLearns)
    last = execution.observations[-1]
    assert 0 < last.parameters.sum() < last.samples


@pytest.mark.parametrize(
    ("settings", "is_compiled"),
    [
        ("data=sharded_per_node", True),
        ("data=replicated_per_node", True),
        ("data=replicated", False),
        ("data=sharded_per_node algorithm.sharing=replica_per_worker algorithm.merge=ring", False),
    ],
)
@pytest.mark.linux("virtual sockets")
def test_workers_that_cannot_take_each_others_chunks_stay_in_python(settings, is_compiled, monkeypatch):
    ranks = set()
    run_job = ThreadPlace.run_job
    monkeypatch.setattr(ThreadPlace, "run_job", lambda place, job: ranks.add(place.rank) or run_job(place, job))
    execution = execute(*on_threads(5), *settings.split())
    assert execution.observations[-1].samples == 3 * TRAINING_SAMPLES
    assert len(ranks) == (5 if is_compiled else 0)


def test_a_failure_between_stretches_ends_all_workers_and_closes_their_pipe():
    class Full(Monitor):
        def keep(self, observation):
            raise OSError("no room")

    execute(*on_threads(2))
    files = len(os.listdir("/dev/fd"))
    execution = execute(*on_threads(8), monitor=Full(lambda samples: None))
    assert "no room" in str(execution.failure) and "did not stop" not in str(execution.failure)
    assert len(os.listdir("/dev/fd")) <= files + 1  # the failure's traceback keeps the mapping of the pause flag


def test_an_interruption_ends_a_stretch():
    calls = []

    def interrupt(samples):
        calls.append(samples)
        if len(calls) == 3:
            raise KeyboardInterrupt

    execution = execute(*on_threads(2), "+hardware.stragglers={0: 1e7, 1: 1e7}", monitor=interrupt)
    assert isinstance(execution.failure, KeyboardInterrupt) and not hasattr(execution.failure, "__notes__")


class Refusing(ToyKernel):
    """Raises in the middle of the update of one sample, while the worker holds its locks."""

    def native(self):
        return RefusedRows(self.indptr.numpy(), self.indices.numpy())


class RefusedRows(NamedTuple):
    indptr: np.ndarray
    indices: np.ndarray


def refuse_one_sample(kernel, weights, sample, slope, step, salt):
    if sample == 7:
        raise ValueError("sample 7 is refused")


define(RefusedRows, lambda kernel, weights, sample: None, lambda kernel, weights, sample, step: 0.0, refuse_one_sample)


@pytest.mark.parametrize("locking", ["global_spin", "global_mutex", "per_coordinate", "round_robin"])
def test_a_worker_that_fails_with_a_lock_keeps_no_other_waiting(locking):
    kernel = Refusing(torch.zeros(8))
    access = Access(locking, lock_words(locking, 1))
    open_mutex(access.words)
    with pytest.raises(ValueError, match="sample 7"):
        kernel(torch.zeros(1), torch.tensor([7], dtype=torch.int32), 0.1, access)

    samples = torch.arange(7, dtype=torch.int32)
    other = threading.Thread(target=kernel, args=(torch.zeros(1), samples, 0.1, access), daemon=True)
    other.start()
    other.join(PATIENCE_S)
    assert not other.is_alive()


def test_an_error_between_two_chunks_ends_all_workers(monkeypatch):
    open_lane = Stretches._open_lane
    # This does what numba's C function does after an exception: it returns 0, and meets no other worker.
    failing = ctypes.CFUNCTYPE(ctypes.c_int64, ctypes.c_int64, ctypes.c_int64)(lambda lane, clock: 0)

    def open_failing_lane(stretches, rank, job):
        open_lane(stretches, rank, job)
        if rank == 1:
            stretches._lanes[rank]["advance"] = ctypes.cast(failing, ctypes.c_void_p).value

    monkeypatch.setattr(Stretches, "_open_lane", open_failing_lane)
    failure = str(execute(*on_threads(3)).failure)
    assert "worker 1" in failure and "between two chunks" in failure and "did not stop" not in failure


@pytest.mark.slow
def test_real_hogwild_stays_within_the_bounds_of_its_arrays(tmp_path):
    environment = os.environ | {"NUMBA_BOUNDSCHECK": "1", "NUMBA_CACHE_DIR": str(tmp_path / "kernels")}
    settings = [*on_threads(2), "algorithm.sharing=replica_per_node", "baseline=none", "tracking=none"]
    done = subprocess.run(
        [sys.executable, f"{ROOT}/run.py", *settings], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0 and "IndexError" not in done.stderr, done.stderr
