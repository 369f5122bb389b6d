"""Explains why a speedup is below the ideal. A "loss" here is a factor of slowdown, and not the training loss.

There are three losses, whose product is the whole one: more samples to the target, time without computing, and slower
computing. The texts are predicates, such as "needs 2.0x as many samples as the baseline". Callers add the subject.
"""

from collections.abc import Sequence
from functools import partial
from statistics import fmean
from typing import NamedTuple

from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking.lines import RankedLine
from harness.compare.text.partners import workers
from harness.compare.text.sentences import factor
lazy from harness.compare.ranking.laws import amdahl  # imports NumPy, which most comparisons do not need

NOTABLE = 1.2  # a loss up to this factor is not worth naming
ALSO = 1.5  # the second largest loss is named from this factor on
FITTED = 4  # the fewest numbers of workers from which a sentence quotes Amdahl's law
CLOSE = 1.1  # the law fits if it is within this factor of every throughput
BUSY = 0.5  # servers are named as a cause of waiting if they are busy for this fraction of the time
BASELINE = "the baseline"
_WAITS = {"comm": "communicating", "idle": "idle", "data": "waiting for data", "other": "on overheads"}


class _Pace(NamedTuple):
    """The throughput and the efficiency of a cell, in units that cancel between two cells.

    Args:
        throughput: the samples of one worker in a second.
        efficiency: the inverse of the samples to the target.
        computing: the fraction of the time in which the workers compute.
    """

    throughput: float
    efficiency: float
    computing: float


def explain_scaling(lines: Sequence[RankedLine]) -> str:
    """Return why the last of `lines`, which ascend in workers, is below the ideal speedup; "" if that is unknown.

    The cell is compared with its baseline, or without one with the first cell.
    """
    first = lines[0]
    last = lines[-1]
    count = last.cell.num_workers
    if count == 1 or not last.shares:
        return ""
    if "throughput" in last.speedups:
        throughput = last.speedups["throughput"].value / count
        efficiency = last.speedups.get("statistical_efficiency")
        pace = _Pace(throughput, efficiency.value if efficiency else 1.0, _get_computing_share(last))
        reason = _explain_gap(last, pace, _Pace(1.0, 1.0, 1.0), BASELINE)  # `pace` is relative to the baseline
    elif last is first:
        return ""
    else:
        last_pace = _measure_pace(last)
        first_pace = _measure_pace(first)
        if last_pace is None or first_pace is None:
            return ""
        reason = _explain_gap(last, last_pace, first_pace, f"with {workers(first.cell)}")
    if not reason:
        return f"stays within {NOTABLE - 1:.0%} of the ideal speedup"
    return reason + _describe_law(lines)


def explain_loss(line: RankedLine, best: RankedLine, place: str) -> str:
    """Return why a cell is slower than the best one, whose swept value is `place` in words; "" if that is unknown."""
    pace = _measure_pace(line)
    best_pace = _measure_pace(best)
    if pace is None or best_pace is None or not line.shares:
        return ""
    return _explain_gap(line, pace, best_pace, f"at {place}", least=1.0)


def _explain_gap(line: RankedLine, pace: _Pace, reference_pace: _Pace, reference: str, least: float = NOTABLE) -> str:
    """Name the largest loss against a reference, and the next if it is large too; "" if none exceeds `least`."""
    samples_loss = reference_pace.efficiency / pace.efficiency
    waiting_loss = reference_pace.computing / pace.computing
    computing_loss = reference_pace.throughput / pace.throughput / waiting_loss
    more_samples = f"needs {factor(samples_loss)} as many samples as {reference}"
    if reference == BASELINE and _has_rate_of_baseline(line):
        more_samples += " at the same learning rate"
    slower_computing = f"computes {factor(computing_loss)} as long per sample as {reference}"
    if line.cell.values("async/conflict_frac"):
        slower_computing += ", with the waits for the shared model's cache lines"
    losses = [(samples_loss, more_samples)]
    if any("oversubscribed" in run.summary.get("run/tags", ()) for run in line.cell.runs):
        # A worker that waits for a core seems to compute slowly, or to wait for the others.
        losses.append((waiting_loss * computing_loss, "has workers that take turns on too few cores"))
    else:
        losses.append((waiting_loss, _describe_waits(line)))
        losses.append((computing_loss, slower_computing))
    losses.sort(reverse=True)
    loss, reason = losses[0]
    next_loss, next_reason = losses[1]
    if loss <= least:
        return ""
    if next_loss >= ALSO:
        return f"{reason}, and {next_reason}"
    return reason


def _describe_waits(line: RankedLine) -> str:
    """Return how a cell's workers spend most of the time in which they do not compute."""
    largest, second = sorted(_WAITS, key=lambda name: -line.shares.get(name, 0.0))[:2]
    waits = f"spends {line.shares.get(largest, 0.0):.0%} of its workers' time {_WAITS[largest]}"
    if line.shares.get(second, 0.0) > line.shares.get(largest, 0.0) / 2:
        waits += f" and {line.shares[second]:.0%} {_WAITS[second]}"
    servers_computing = line.cell.values("perf/server_compute_frac")
    if servers_computing and fmean(servers_computing) >= BUSY:
        waits += f" while its servers compute for {fmean(servers_computing):.0%} of theirs"
    return waits


def _has_rate_of_baseline(line: RankedLine) -> bool:
    run = line.cell.first_run
    if run.baseline is None:
        return False
    rate = run.config.get("algorithm", {}).get("learning_rate")
    baseline_rate = run.baseline.config.get("algorithm", {}).get("learning_rate")
    return rate is not None and rate == baseline_rate


def _measure_pace(line: RankedLine) -> _Pace | None:
    rate = quantity(line.cell, partial(value, key="perf/samples_per_s"))
    if rate is None:
        return None
    efficiency = 1.0
    if line.reach.reached:
        epochs = quantity(line.cell, partial(value, key="stat/epochs_to_target"))
        if epochs:
            efficiency = 1 / epochs.value
    return _Pace(rate.value / line.cell.num_workers, efficiency, _get_computing_share(line))


def _get_computing_share(line: RankedLine) -> float:
    return max(line.shares.get("compute", 1.0), 1e-9)  # never 0, since `_explain_gap` divides by it


def _describe_law(lines: Sequence[RankedLine]) -> str:
    """Return a clause with the limit that Amdahl's law sets to the throughput, if the law fits; else ""."""
    rate_by_workers = {}
    for line in lines:
        pace = _measure_pace(line)
        if pace is not None:
            rate_by_workers[line.cell.num_workers] = line.cell.num_workers * pace.throughput
    if len(rate_by_workers) < FITTED:
        return ""
    counts = list(rate_by_workers)
    rates = list(rate_by_workers.values())
    law = amdahl(counts, rates)  # its `contention` is the serial fraction of the work
    if law is None or not 1e-3 < law.contention < 1 or not law.is_close(counts, rates, CLOSE):
        return ""
    return f" (by Amdahl's law, its throughput ends at {factor(1 / law.contention)} that of one worker)"
