"""Completes a run's `Execution` once all ranks have finished, whether on this machine or under a launcher."""

from collections.abc import Sequence
from functools import partial

from hardware.base import Execution
from hardware.real.control.host_place import setup_span
from hardware.real.timing import timeline
from hardware.real.timing.breakdown import break_down
from hardware.real.timing.disturbance import disturbance
from hardware.real.workers.messages import Finished


def conclude(
    execution: Execution,
    finished: Sequence[Finished],
    start_s: float,
    shares: Sequence[float],
    names: Sequence[str],
    stops: Sequence[tuple[float, float]] = (),
) -> None:
    """Add the times and the measurements of all ranks to `execution`.

    Args:
        finished: the ranks' last messages, by rank; their host times are of one clock.
        start_s: when the run's clock started, on that clock.
        shares: for each rank, the fraction of the run that its pauses delay; see `breakdown.shares_of`.
        stops: the host times (begin, end) between which the whole run stood still.
    """
    ledgers = [message.ledger for message in finished]
    breakdown = break_down(ledgers, start_s, shares, [setup_span(start_s, finished[0].measures), *stops])
    execution.observations = breakdown.on_its_clock(execution.observations)
    execution.workers = breakdown.workers
    execution.metrics |= disturbance([ledger.cores for ledger in ledgers])
    if breakdown.overlap_frac is not None:
        execution.metrics["perf/overlap_frac"] = breakdown.overlap_frac
    if host_bytes := sum(ledger.host_bytes for ledger in ledgers):
        execution.metrics["comm/host_bytes_total"] = host_bytes
    if all(ledger.details is not None for ledger in ledgers):
        execution.timeline = partial(timeline.write, ledgers=ledgers, clock=breakdown.clock, names=names)
    execution.add_measures([message.measures for message in finished])
    execution.interleavings = [message.interleaving for message in finished]
    if finished[0].placement:
        execution.facts["placement"] = finished[0].placement
