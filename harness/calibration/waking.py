"""Measures how long workers take to start, to warm up, to leave a barrier, and to answer in the background."""

import threading
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from statistics import mean, median
from typing import ClassVar, override

import torch
import torch.distributed as dist

from algorithms.base import Algorithm, Baseline
from hardware.base import Hardware
from hardware.real.transport.choice import Transport
from harness.calibration import loops, step_kinds, steps, twins
from harness.calibration.constant import MeasuredConstant
from harness.core.worker import Worker
from harness.environment.system import leave_real_time_policy
from harness.problems.base import Problem

MEETINGS = 50  # the number of barriers that are timed
ANSWERS = 15  # the number of round trips that are timed
WARM = 16  # the number of warm-up steps, which take longer


@dataclass(frozen=True)
class Beginning(Algorithm):
    """An algorithm that times its start, its first and later steps, and barriers."""

    synchronous: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        worker.measure("start_s", worker.clock.now())
        step = step_kinds.loop(step_kinds.whole, problem, loops.Bench(worker, problem))
        worker.timing.start_clock()
        cold_s = sum(_time_turns(worker, step, WARM))
        worker.measure("warm_up_s", max(0.0, cold_s - sum(_time_turns(worker, step, WARM))))  # minus as many warm steps
        worker.barrier()
        worker.measure("meeting_s", mean(_time_turns(worker, worker.barrier, MEETINGS)))


@dataclass(frozen=True)
class Answers(Algorithm):
    """An algorithm in which worker 1 times replies from a background thread of worker 0, which waits or computes."""

    synchronous: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        leave_real_time_policy()  # otherwise a computing worker would never give up its core
        number = torch.zeros(1)
        answered = threading.Event()
        compute = partial(step_kinds.whole(worker, problem), torch.arange(loops.BATCH))  # a training step on one batch

        def answer() -> None:
            for _ in range(ANSWERS):
                dist.recv(number, 1)
                dist.send(number, 1)
            answered.set()

        def ask() -> None:
            dist.send(number, 0)
            dist.recv(number, 0)

        for state in ("waits", "computes"):  # what the main thread of worker 0 does while its background thread answers
            worker.barrier()
            if worker.rank == 1:
                worker.measure(f"{state}_s", median(_time_turns(worker, ask, ANSWERS)))
                continue
            answered.clear()
            worker.asynchronous.background(answer)
            while state == "computes" and not answered.is_set():
                compute()
            answered.wait()


def found(machine: Hardware) -> Iterator[MeasuredConstant]:
    """Yield the mean times that a machine's workers take to start, to leave a barrier and to warm up."""
    problem = twins.small_network(hidden_layers=1, units=steps.UNITS)
    measured = twins.measured(machine, Beginning(learning_rate=1.0, batch_size=1), problem, samples=loops.ENDLESS)
    yield MeasuredConstant("start_s", measured["start_s_mean"], "mean, of processes asleep when the clock starts")
    yield MeasuredConstant("meeting_s", measured["meeting_s_mean"], "mean, of processes that arrive at once")
    yield MeasuredConstant(
        "warm_up_s", measured["warm_up_s_mean"], f"{WARM} steps of a small model, minus the next {WARM}"
    )


def answers(transport: Transport = "gloo") -> Iterator[MeasuredConstant]:
    """Measure how long a computing worker keeps its background activity from running on its core."""
    problem = twins.small_network(hidden_layers=1, units=steps.UNITS)
    measured = twins.measured(twins.real(2, transport), Answers(learning_rate=1.0, batch_size=1), problem)
    waits_s = measured["waits_s_mean"]
    computes_s = measured["computes_s_mean"]
    how = f"answers take {computes_s:.2g} s from a worker that computes, {waits_s:.2g} s from one that waits"
    yield MeasuredConstant("protocol.slice_s", max(0.0, computes_s - waits_s), how)


def _time_turns(worker: Worker, turn: loops.Turn, times: int) -> list[float]:
    """Return the seconds of each of several iterations."""
    times_s = []
    for _ in range(times):
        begin_s = worker.clock.now()
        turn()
        times_s.append(worker.clock.now() - begin_s)
    return times_s
