"""Measures how much time a real run loses because its workers remember events for its timeline.

    python -m experiments.benchmarks.timelines

The steps of `overhead.py`, with and without a timeline, take turns; each pair gives a ratio of seconds per step. On a
busy machine these ratios say little. So the code that remembers is timed by itself too, beside the same calls without
it: the shortest of many repetitions, in nanoseconds, and what that is of a step with one collective.
"""

import json
import os
import statistics
import timeit
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from multiprocessing import Pipe

import torch.distributed as dist

from experiments.benchmarks.overhead import program
from hardware.real.control.counters import COUNTERS
from hardware.real.control.pauses import PauseFlag
from hardware.real.cores.segment import Segment
from hardware.real.timing.meter import Meter
from hardware.real.workers.crew import Crew
from hardware.real.workers.messages import PipeLine
from hardware.real.workers.parcel import Parcel
from hardware.real.workers.process_place import Launch, ProcessPlace
from hardware.real.workers.processes import run_in_processes
from hardware.real.workers.rendezvous import Rendezvous
from hardware.real.workers.snapshot_log import SnapshotLog
from harness.core.program.program import Program

WORKERS = 2
STEPS = 2000
PAIRS = 9
CALLS = 1000
REPEATS = 300


def _make_crew(has_timeline: bool) -> Crew:
    return Crew(
        cpus=[(cpu,) for cpu in sorted(os.sched_getaffinity(0))[:WORKERS]],
        nodes=[0] * WORKERS,
        beneath=[(0,)],
        virtual=False,
        numa_nodes=[0],
        memory_policy="first_touch",
        intra_op_threads=1,
        simd=None,
        timeout_s=300.0,
        has_timeline=has_timeline,
    )


@contextmanager
def _open_place() -> Iterator[ProcessPlace]:
    """Yield the `Place` that a worker process has, but in this process. A mock would not follow changes to its code."""
    parent, connection = Pipe()
    with parent, connection, ExitStack() as stack:
        launch = Launch(
            rank=0,
            name="worker 0",
            crew=_make_crew(has_timeline=True),
            environment={},
            program=stack.enter_context(closing(Parcel(None))),
            connection=connection,
            rendezvous=stack.enter_context(closing(Rendezvous())),
            counters=stack.enter_context(closing(Segment(8 * len(COUNTERS)))),
            locks=stack.enter_context(closing(Segment())),
            shared=stack.enter_context(closing(Segment())),
            values=stack.enter_context(closing(Segment())),
            flag=stack.enter_context(closing(PauseFlag())),
            saves=False,
            folder=None,
            snapshots=stack.enter_context(closing(SnapshotLog())),
        )
        yield ProcessPlace(launch, PipeLine(connection))


def run_s(program: Program, has_timeline: bool) -> float:
    """Return the seconds of all steps, as the harness reports them."""
    execution = run_in_processes(_make_crew(has_timeline), program, lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution.run_s


def step_ns(events_kept: int) -> float:
    """Return the nanoseconds in which a worker records that it got a batch. `events_kept` is 0 without a timeline."""
    with _open_place() as place:
        place._events_kept = events_kept
        # `dealt` appends to `place.steps`. The second function empties that array, as `del place.steps[:]` would.
        return _shortest_ns(lambda: place.dealt(1), lambda: place.steps.__delitem__(slice(None)))


def collective_ns(events_kept: int) -> float:
    """Return the nanoseconds in which a worker records that a collective begins."""
    meter = Meter()
    call = dist.ProcessGroup.allreduce
    log = meter.messages

    def clear() -> None:
        meter.clear()
        meter.calls_left = events_kept  # the meter records this many more calls by name

    if events_kept:  # 8 is the payload in bytes; only a run with a timeline also passes the call's name and bytes
        return _shortest_ns(lambda: meter.start(log, 8, (call.__name__, 8)), clear)
    return _shortest_ns(lambda: meter.start(log, 8), clear)


def _shortest_ns(call: Callable[[], object], clear: Callable[[], object]) -> float:
    """Return the nanoseconds of a call. `clear` runs before every `CALLS` calls, and is not timed."""
    return min(timeit.repeat(call, setup=clear, number=CALLS, repeat=REPEATS)) / CALLS * 1e9


def main() -> None:
    """Print one JSON line."""
    training = program("all_reduce", hidden_sizes=[64], steps=STEPS)
    pairs = [(run_s(training, has_timeline=True), run_s(training, has_timeline=False)) for _ in range(PAIRS + 1)]
    del pairs[0]  # the first pair warms up
    ratios = sorted(with_s / without_s for with_s, without_s in pairs)
    costs_ns = {"step_ns": step_ns(CALLS) - step_ns(0), "collective_ns": collective_ns(CALLS) - collective_ns(0)}
    fastest_ns = 1e9 * min(without_s for _, without_s in pairs) / STEPS
    figures = {"ratio": round(statistics.median(ratios), 4)}
    figures |= {"ratio_min": round(ratios[0], 4), "ratio_max": round(ratios[-1], 4)}
    figures |= {name: round(cost_ns) for name, cost_ns in costs_ns.items()}  # what a timeline adds
    figures["us_per_step"] = round(fastest_ns / 1e3, 1)
    figures["share_of_a_step"] = round(sum(costs_ns.values()) / fastest_ns, 5)
    print(json.dumps({"benchmark": "timelines", "steps": STEPS, "pairs": PAIRS, "workers": WORKERS, **figures}))


if __name__ == "__main__":
    main()
