"""Adds the counts stored in a checkpoint to those of the execution that resumed from it."""

from collections.abc import Sequence
from dataclasses import replace

from hardware.base import Execution
from harness.core.checkpoints.attempt import Attempt
from harness.core.checkpoints.counts import REPEATED, SENT, THROUGH_HOST, Counts
from harness.core.contract.interleaving import Interleaving
from harness.core.measuring.measures import Measures, distributions
from harness.core.measuring.tally import Tally
from harness.core.program.program import Program

HOST_BYTES = "comm/host_bytes_total"


def restore_counts(attempt: Attempt, program: Program, num_ranks: int) -> Attempt:
    """Return an attempt that has the counts of the checkpoint from which it starts."""
    if attempt.folder is None or attempt.start is None:
        return attempt
    counted = Counts.read(attempt.folder.of(attempt.start.number))
    if counted is not None and not attempt.start.has_layout(program.layout(num_ranks)):
        counted = counted.in_another_layout()
    return replace(attempt, counted=counted)


def count_worker_batches(attempt: Attempt, decided: Sequence[Interleaving]) -> list[int]:
    """Return each rank's batches in the whole run, given its claims in this execution; [] if they are unknown."""
    if not decided or (attempt.start is not None and attempt.counted is None):
        return []
    counts = Counts(batches=[decisions.num_claims for decisions in decided])
    return (counts + (attempt.counted or Counts())).batches


def add_counts_(execution: Execution, counted: Counts | None) -> None:
    """Add the counts of earlier executions to this execution's bytes and measures, in place."""
    # Ranks report the bytes that a restart has sent again under keys such as "goodput/repeated_sent_bytes 3".
    repeated = {key: execution.metrics.pop(key) for key in list(execution.metrics) if key.startswith(REPEATED)}
    if counted is None:
        return

    def count_earlier_bytes(name: str) -> int:
        """Return the earlier bytes under a name, less those that the restart has sent again."""
        return counted.totals.get(name, 0) - sum(size for key, size in repeated.items() if name in key)

    if execution.workers:  # the earlier bytes are a total of all ranks, and are all added to the first worker's
        first, *others = execution.workers
        execution.workers = [replace(first, sent_bytes=first.sent_bytes + count_earlier_bytes(SENT)), *others]
    if host_bytes := execution.metrics.pop(HOST_BYTES, 0) + count_earlier_bytes(THROUGH_HOST):
        execution.metrics[HOST_BYTES] = host_bytes
    # Recompute each measure's mean, percentile and maximum from the earlier values and those of this execution.
    measures: list[Measures] = [{key: Tally(pairs) for key, pairs in counted.measures.items()}]
    for rank_measures in execution.measures:
        series = {key: values for key, values in rank_measures.items() if isinstance(values, list | Tally)}
        measures.append(counted.new_of(series))  # a one-time measure, such as memory, keeps its earlier value
    execution.metrics |= distributions(measures)
