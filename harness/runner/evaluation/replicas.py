"""Accounts for replicas whose models differ: the metrics of their own models, and the time to average them."""

from collections.abc import Callable, Mapping, Sequence
from statistics import fmean

from hardware.averaging import evaluates_average
from hardware.base import Execution
from harness.core.contract.observation import Observation
from harness.core.program.program import Program
from harness.core.user_logs.logged import catch_logs
from harness.problems.directions import find_mode
from harness.records.metrics import Row
from harness.runner.evaluation.snapshots import Point, join_snapshots
from harness.runner.setup import Setup
from harness.target import EXCHANGE


def evaluate_replicas(setup: Setup, point: Point, evaluate: Callable[[Observation], Mapping[str, float]]) -> Row:
    """Return the mean of each metric over the replicas' own models, and its worst value if its direction is known."""
    size = setup.preflight.replica_size  # the number of workers that hold one replica
    target = setup.settings.target
    alive = [snapshot for snapshot in point if not snapshot.has_died]
    ordered = sorted(alive, key=lambda snapshot: snapshot.member or 0)
    shards_by_replica = [ordered[first : first + size] for first in range(0, len(ordered), size)]
    with catch_logs():  # discard what these evaluations log, since only the run's model logs pictures
        replica_metrics = [evaluate(join_snapshots(shards)[0]) for shards in shards_by_replica]  # [0] is the model
    row = {}
    for key in replica_metrics[0]:
        values = [metrics[key] for metrics in replica_metrics]
        mode = target.known_mode if key == target.metric else find_mode(setup.problem, key)
        name = key.replace("/", "_")
        row[f"replicas/mean_{name}"] = fmean(values)
        if mode is not None:
            row[f"replicas/worst_{name}"] = min(values) if mode == "max" else max(values)
    return row


def add_exchanges_(
    setup: Setup, program: Program, execution: Execution, rows: Sequence[Row], probes: Sequence[Row]
) -> None:
    """Add the time of averaging the replicas to each evaluation at which they differ; see `hardware/averaging.py`."""
    unequal_rows = [row for row in (*rows, *probes) if row.get("stat/consensus_distance")]
    if unequal_rows and evaluates_average(program, setup.machine.workers_offered):
        # The averaging is timed once: at the time when the run reached its target, or else at its end.
        start_s = setup.settings.target.summary(rows, probes).get("target/time_s") or rows[-1]["time/run_s"]
        if seconds := setup.machine.time_averaging(program, execution, start_s):
            for row in unequal_rows:
                row[EXCHANGE] = seconds
    execution.metrics.pop(EXCHANGE, None)  # real workers report the time here, but it belongs only in the rows
