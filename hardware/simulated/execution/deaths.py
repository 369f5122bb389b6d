"""The metrics and the final snapshot of a run in which some ranks died and the others continued."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from operator import itemgetter
from typing import Any

from hardware.averaging import evaluates_average
from hardware.base import Execution
from hardware.simulated.engine.activity import Died
from hardware.simulated.execution.run_state import Machine
from harness.core.contract.observation import Observation
from harness.core.worker import Worker
from harness.core.worker.saving.names import MODELS


@contextmanager
def reporting_death(worker: Worker, machine: Machine) -> Iterator[None]:
    """Run a worker's training in this block. If the worker dies, later averages of the models leave its model out.

    This holds only if the workers train whole models at their own pace, without servers or fake tensors, and if some
    other worker lives.
    """
    try:
        yield
    except Died:
        worker._observer.curves.finish()
        program = worker.program
        engine = machine.engine
        is_asynchronous_mean = evaluates_average(program, machine.num_ranks) and not program.algorithm.synchronous
        has_whole_model = not program.algorithm.splits_model and program.preflight.replica_size == 1
        has_survivors = len({*engine.died, worker.rank}) < worker.num_workers  # `died` lacks this rank as yet
        others_continue = is_asynchronous_mean and has_whole_model and has_survivors
        if others_continue and worker.sees_values and not program.servers():  # fake tensors have no values to see
            worker._observer.report_death(engine.current.dies_s - engine.origin_s)
        raise


def death_metrics(machine: Machine, budget_samples: int) -> dict[str, Any]:
    """Return the ranks that died, and the samples of the budget that no worker reported as processed."""
    died = sorted(machine.engine.died.items(), key=itemgetter(1, 0))  # by time, and then by rank
    origin_s = machine.engine.origin_s  # the run's time 0; rounding to 12 digits hides the error of subtracting it
    return {
        "run/deaths": [{"rank": rank, "time_s": float(f"{time_s - origin_s:.12g}")} for rank, time_s in died],
        "run/lost_samples": max(0, budget_samples - machine.counters["samples"]),
    }


def look_at_the_end(execution: Execution, machine: Machine, workers: Sequence[Worker]) -> None:
    """Add a final snapshot of the model in shared memory or on servers, if deaths have left samples unevaluated."""
    samples = machine.counters["samples"]
    updates = machine.counters["updates"]
    has_servers = workers[0].program.algorithm.servers() > 0
    if has_servers:
        # Each rank has its own copy of the weights, and the one that has seen the highest sample count has the newest.
        # On a tie take the lower rank: servers have the highest ranks, and a server may hold only a shard of the model.
        workers = sorted(workers, key=lambda worker: (-worker._observer.samples, worker.rank))
    models = (worker._last_observed() for worker in workers)
    model = next((model for model in models if model is not None), None)
    evaluations = [observation for observation in execution.observations if not observation.is_probe]
    evaluated_samples = max((evaluation.samples for evaluation in evaluations), default=0)
    if model is not None and samples > evaluated_samples:
        # Buffers, such as batch norm's statistics, come from the latest snapshot, or with servers from the newest rank.
        buffers = execution.observations[-1].buffers if execution.observations else {}
        if has_servers:
            buffers = workers[0].state._runtime[MODELS].changed()
        last = Observation(execution.run_s, time.perf_counter(), samples, updates, model, buffers=buffers)
        sent_bytes = workers[0]._observer.sent.read_bytes(member=None)  # of all ranks together
        execution.observations.append(replace(last, sent_bytes=sent_bytes))
