"""Slower devices and idleness: run time that a worker spends on threads, on processes and in virtual time."""

from array import array
from dataclasses import replace

import pytest
import torch
from simulated_ranks import NCCL, SECOND, compute_for, execute, results, shared_memory
from simulated_ranks import machine as simulated
from simulated_ranks import program as simulated_program

from harness.core.contract.interleaving import Interleaving
from harness.errors import UserError
from tests.support.toys import Slows, SlowsInTheBackground, machine, no_progress, program

REAL = ["threads", "processes"]


def run(kind, algorithm, num_workers=2, **options):
    """One batch of every worker on one kind of workers."""
    trained = program(
        algorithm, native=kind == "threads", budget=4 * num_workers, milestones=[4 * num_workers], **options
    )
    if kind == "simulated":
        return simulated(num_workers, memory=shared_memory()).execute(trained, no_progress)
    return machine(num_workers).execute(trained, no_progress)


@pytest.mark.slow(except_for=["threads"])
@pytest.mark.parametrize("kind", REAL)
def test_a_slowed_real_worker_takes_at_least_the_given_time(kind):
    done = run(kind, Slows)
    assert done.failure is None
    fast, slow, idle = done.observations[-1].parameters.view(3, 2)
    assert (slow >= 3 * fast).all() and (idle >= slow + 0.03).all()
    for worker, computed in zip(done.workers, 2 * fast, strict=True):
        assert worker.compute_s >= computed and worker.idle_s >= 0.03


def test_a_slowed_simulated_worker_takes_exactly_the_given_time():
    done = run("simulated", Slows, factor=2.5, idle_s=7.0)
    fast, slow, idle = done.observations[-1].parameters.view(3, 2)
    assert fast.tolist() == [4.0] * 2 and slow.tolist() == [10.0] * 2 and idle.tolist() == [17.0] * 2
    assert [(worker.compute_s, worker.idle_s) for worker in done.workers] == [(10.0, 7.0)] * 2


def test_a_slowed_worker_does_not_delay_the_other_workers():
    def body(worker):
        with worker.timing.slowed(1.0 + 3 * worker.rank):
            compute_for(worker, 2.0)
        return worker.clock.now()

    assert results(body, 3) == [2.0, 8.0, 14.0]


def test_paused_time_is_not_slowed():
    def body(worker):
        with worker.timing.slowed(5.0):
            compute_for(worker, 1.0)
            with worker.clock.paused():
                compute_for(worker, 100.0)
        return worker.clock.now()

    assert results(body, 1) == [5.0]


def test_slowing_a_gpu_scales_the_work_of_its_streams():
    """The host of an accelerator runs ahead of it, and would see nothing."""

    def body(worker):
        with worker.timing.slowed(4.0):
            compute_for(worker, 3.0)
        worker._place.settle()
        return worker.clock.now()

    assert results(body, 1, compute=replace(SECOND, streams=True), protocol=NCCL) == [12.0]


def test_a_replayed_run_reads_the_recorded_times():
    read = []

    def body(worker):
        compute_for(worker, 1.0)
        read.append(worker.timing.read_clock())
        worker.timing.idle(read[-1])
        worker.observe(torch.zeros(1), samples=1)

    first = execute(body, 1)
    assert list(first.interleavings[0].times) == [1.0] and first.run_s == 2.0
    again = replace(simulated_program(body), replay=[Interleaving(counts=array("q", [0, 0]), times=array("d", [0.25]))])
    done = simulated(1).execute(again, no_progress)
    assert read == [1.0, 0.25] and done.run_s == 1.25 and done.interleavings == again.replay
    short = replace(again, replay=[Interleaving()])
    assert "reads the clock more often" in str(simulated(1).execute(short, no_progress).failure)


@pytest.mark.parametrize("kind", ["threads", "simulated"])
def test_a_background_activity_cannot_be_slowed(kind):
    assert "worker.timing.idle(...) must be called by the worker itself" in str(run(kind, SlowsInTheBackground).failure)


@pytest.mark.parametrize(
    ("call", "rule"),
    [
        (lambda worker: worker.timing.slowed(0.5).__enter__(), "factor >= 1, got 0.5"),
        (lambda worker: worker.timing.idle(-1.0), "finite seconds >= 0, got -1.0"),
        (lambda worker: worker.timing.idle(float("inf")), "finite seconds >= 0, got inf"),
    ],
)
def test_invalid_arguments_are_refused(call, rule):
    with pytest.raises(UserError, match=rule):
        results(call, 1)


@pytest.mark.parametrize("order", [("measure", "conclude"), ("conclude", "measure")])
def test_a_key_cannot_be_recorded_by_both_measure_and_conclude(order):
    def body(worker):
        for call in order:
            getattr(worker, call)("toy/value", 1.0)

    assert "recorded by both worker.measure and worker.conclude" in str(execute(body, 1).failure)


@pytest.mark.parametrize("num_ranks", [1, 2])
def test_only_one_rank_may_call_conclude_for_a_key(num_ranks):
    done = execute(lambda worker: worker.conclude("toy/value", worker.rank), num_ranks)
    words = "'toy/value' is recorded by worker.conclude on several ranks: use one rank, or worker.measure"
    assert str(done.failure or "") == ("" if num_ranks == 1 else words)
