"""Counts what a worker process, a server and the main process do on the clock, as the number of workers grows.

    python -m experiments.benchmarks.ranks [--workers 2 8 32] [--steps 200] [--cases gossip hogwild]

A worker's figures are for one of its steps, and a server's for one push, so none should grow with the workers:

    calls          of functions, as `cProfile` counts them in the thread that trains
    system_calls   those of the calls that lock a file, use a futex, or go to `os` or `select`
    cpu_us         the CPU time of that thread, in a second run without the profiler
    sleeps         how often it has blocked, in that run

`main_cpu_frac` is the main process's share of a core, without evaluations; null if the run is too short to tell. All
workers share one core, so that none spins and the counts hold on a busy machine. They then evict each other from its
caches, which adds to `cpu_us`. It needs Linux.

Two figures rise once beyond two workers: a worker of `gossip` gets a second neighbour, and from nine workers on this
model's all-reduce takes two rounds.
"""

import argparse
import cProfile
import json
import re
import resource
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, override
from unittest.mock import patch

from hardware.real.transport import progress
from harness.core.program.program import Program, Rank
from harness.core.worker import Worker
from harness.environment.system import allowed_cpus, pin
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.settings.composing import composed

BATCH = 8
COMMON = ("hardware=cpu", "problem=digits_mlp", "problem.hidden_sizes=[64]", "tracking=none", "baseline=none")
TRAINING = (f"algorithm.batch_size={BATCH}", "algorithm.learning_rate=0.001", "budget.observations=4")
LIMIT = "budget.seconds=3600"  # with a limit, ranks agree at every step on whether the run goes on
CASES = {
    "all_reduce": ("algorithm=all_reduce",),
    "gossip": ("algorithm=gossip",),
    "parameter_server": ("algorithm=parameter_server",),
    "synchronous_server": ("algorithm=parameter_server", "algorithm.consistency=synchronous"),
    "hogwild": ("algorithm=hogwild",),
}
# cProfile does not see a futex, which is called through ctypes. So count `Doorbells._locate`, which precedes each one.
SYSTEM_CALL = re.compile(r"built-in method (fcntl|posix|select)\.|of 'select\.|^Doorbells\._locate$|^yield_core$")

Counts = dict[str, float]


@dataclass(frozen=True, kw_only=True)
class CountedProgram(Program):
    """A program whose ranks count from the start of the clock, and write their counts into `folder`."""

    folder: Path
    profiles: bool  # whether to count calls with cProfile, or else CPU time and sleeps without it

    @override
    def run(self, worker: Rank) -> None:
        assert isinstance(worker, Worker)
        profile = cProfile.Profile()
        before: Counts = {}  # the thread's usage when the clock starts
        start_clock = worker._place.start_clock

        def start_counting(num_ranks: int, patience_s: float) -> float | None:
            setup_s = start_clock(num_ranks, patience_s)
            before.update(read_usage())
            if self.profiles:
                profile.enable()
            return setup_s

        # A waiting rank checks for dead ranks every `CHECK_S`. Waits are long on a shared core, so make checks rare.
        with patch.object(worker._place, "start_clock", start_counting), patch.object(progress, "CHECK_S", 10.0):
            super().run(worker)
        profile.disable()
        usage = {name: value - before[name] for name, value in read_usage().items()}
        (self.folder / str(worker.rank)).write_text(json.dumps(count_calls(profile) if self.profiles else usage))


def read_usage() -> Counts:
    """Return this thread's CPU time and sleeps so far."""
    return {"cpu_us": 1e6 * time.thread_time(), "sleeps": resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw}


def count_calls(profile: cProfile.Profile) -> Counts:
    """Return the numbers of all calls and of system calls in a profile."""
    counts: Counts = {"calls": 0, "system_calls": 0}
    for entry in profile.getstats():
        counts["calls"] += entry.callcount
        if SYSTEM_CALL.search(entry.code if isinstance(entry.code, str) else entry.code.co_qualname):
            counts["system_calls"] += entry.callcount
    return counts


def measure_case(settings: Sequence[str], num_workers: int, steps: int) -> dict[str, Any]:
    """Return the figures of the mean worker, of the server if there is one, and of the main process."""
    overrides = [*COMMON, *settings, *TRAINING, LIMIT, f"hardware.num_workers={num_workers}"]
    num_samples = build_setup(composed(overrides, as_hydra=True)).problem.num_samples
    overrides.append(f"budget.epochs={steps * num_workers * BATCH / num_samples}")
    run = check_setup(build_setup(composed(overrides, as_hydra=True)))[0]
    program = make_program(run)
    program_fields = {field.name: getattr(program, field.name) for field in fields(program)}
    readings: list[tuple[float, float]] = []  # the host time and the main process's CPU time

    def read_clocks(samples: int) -> None:  # the execution calls this with the samples so far
        if 0 < samples < program.budget_samples:
            readings.append((time.perf_counter(), time.process_time()))

    figures: dict[str, Any] = {}
    for profiles in (True, False):
        readings.clear()
        with tempfile.TemporaryDirectory() as folder:
            counted = CountedProgram(**program_fields, folder=Path(folder), profiles=profiles)
            execution = run.machine.execute(counted, read_clocks)
            if execution.failure is not None:
                raise execution.failure
            by_rank = [json.loads(Path(folder, str(rank)).read_text()) for rank in range(run.machine.workers_offered)]
        for role, members in (("worker", by_rank[:num_workers]), ("server", by_rank[num_workers:])):
            if not members:  # the algorithm has no server
                continue
            for name in members[0]:  # all ranks count the same things
                total = sum(counts[name] for counts in members)
                per_step = total * BATCH / program.budget_samples  # each step of a worker takes `BATCH` samples
                figures.setdefault(role, {})[name] = round(per_step, 1)
    return figures | {"main_cpu_frac": compute_cpu_frac(readings)}


def compute_cpu_frac(readings: Sequence[tuple[float, float]]) -> float | None:
    """Return the CPU time over the host time between the first and the last reading; None without two readings."""
    if len(readings) < 2:
        return None
    (begin_s, begin_cpu_s), *_, (end_s, end_cpu_s) = readings
    return round((end_cpu_s - begin_cpu_s) / (end_s - begin_s), 4)


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, nargs="+", default=[2, 8, 32])
    parser.add_argument("--steps", type=int, default=200)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    options = parser.parse_args()
    pin({max(allowed_cpus())})
    figures = {}
    for name in options.cases:
        figures[name] = {workers: measure_case(CASES[name], workers, options.steps) for workers in options.workers}
    print(json.dumps({"benchmark": "ranks", "steps": options.steps, **figures}))


if __name__ == "__main__":
    main()
