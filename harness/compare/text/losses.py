"""Splits the loss against an ideal speedup into its causes.

These are more samples to the target, time without computing, and slower computing. They multiply to the whole loss.
Each function returns the predicate of a sentence about an algorithm.
"""

from collections.abc import Sequence
from functools import partial
from statistics import fmean
from typing import NamedTuple

from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking.lines import Line
from harness.compare.text.partners import workers
from harness.compare.text.sentences import factor

NOTABLE = 1.2  # a smaller loss is no limit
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


def explain_scaling(lines: Sequence[Line]) -> str:
    """Return why the last of some cells, in the order of their workers, is below the ideal speedup; "" if unknown.

    The cell is compared with its baseline, or without one with the first cell.
    """
    first = lines[0]
    last = lines[-1]
    count = last.cell.num_workers
    if count == 1 or not last.shares:
        return ""
    if "throughput" in last.speedups:
        efficiency = last.speedups.get("statistical_efficiency")
        own = _Pace(
            last.speedups["throughput"].value / count, efficiency.value if efficiency else 1.0, _computing(last)
        )
        reason = _explain_gap(last, own, _Pace(1.0, 1.0, 1.0), BASELINE)
    elif last is not first and (measured := _measure(last)) and (fewest := _measure(first)):
        reason = _explain_gap(last, measured, fewest, f"with {workers(first.cell)}")
    else:
        return ""
    return reason + _describe_law(lines) if reason else f"stays within {NOTABLE - 1:.0%} of the ideal speedup"


def explain_loss(line: Line, best: Line, place: str) -> str:
    """Return why a cell is slower than the best one, which lies at `place`; "" if that is unknown."""
    own = _measure(line)
    other = _measure(best)
    return _explain_gap(line, own, other, f"at {place}", least=1.0) if own and other and line.shares else ""


def _explain_gap(line: Line, own: _Pace, other: _Pace, reference: str, least: float = NOTABLE) -> str:
    """Return the largest of the three losses against a reference, and the next if it is large too."""
    samples = other.efficiency / own.efficiency
    waiting = other.computing / own.computing
    computing = other.throughput / own.throughput / waiting
    largest, second = sorted(_WAITS, key=lambda name: -line.shares.get(name, 0.0))[:2]
    waits = f"{line.shares.get(largest, 0.0):.0%} of its workers' time {_WAITS[largest]}"
    if line.shares.get(second, 0.0) > line.shares.get(largest, 0.0) / 2:
        waits += f" and {line.shares[second]:.0%} {_WAITS[second]}"
    servers_computing = line.cell.values("perf/server_compute_frac")
    if servers_computing and fmean(servers_computing) >= BUSY:
        waits += f" while its servers compute for {fmean(servers_computing):.0%} of theirs"
    shared = ", with the waits for the shared model's cache lines" * bool(line.cell.values("async/conflict_frac"))
    rate = " at the same learning rate" * (reference == BASELINE and _has_rate_of_baseline(line))
    losses = [
        (samples, f"needs {factor(samples)} as many samples as {reference}{rate}"),
        (waiting, f"spends {waits}"),
        (computing, f"computes {factor(computing)} as long per sample as {reference}{shared}"),
    ]
    if any("oversubscribed" in run.summary.get("run/tags", ()) for run in line.cell.runs):
        # A worker that waits for a core seems to compute slowly, or to wait for the others.
        losses[1:] = [(waiting * computing, "has workers that take turns on too few cores")]
    (loss, reason), (next_loss, next_reason) = sorted(losses, reverse=True)[:2]
    if loss <= least:
        return ""
    return f"{reason}, and {next_reason}" if next_loss >= ALSO else reason


def _has_rate_of_baseline(line: Line) -> bool:
    run = line.cell.first_run
    rates = [each.manifest["config"].get("algorithm", {}).get("learning_rate") for each in (run, run.baseline) if each]
    return len(rates) == 2 and rates[0] is not None and rates[0] == rates[1]


def _measure(line: Line) -> _Pace | None:
    rate = quantity(line.cell, partial(value, key="perf/samples_per_s"))
    epochs = quantity(line.cell, partial(value, key="stat/epochs_to_target")) if line.reach.reached else None
    if rate is None:
        return None
    return _Pace(rate.value / line.cell.num_workers, 1 / epochs.value if epochs else 1.0, _computing(line))


def _computing(line: Line) -> float:
    return max(line.shares.get("compute", 1.0), 1e-9)


def _describe_law(lines: Sequence[Line]) -> str:
    """Return a clause with the limit that Amdahl's law sets to the throughput, if the law fits; else ""."""
    paces = {line.cell.num_workers: pace.throughput for line in lines if (pace := _measure(line))}
    rates = [count * each for count, each in paces.items()]
    if len(paces) < FITTED:
        return ""
    from harness.compare.ranking.laws import amdahl  # noqa: PLC0415 - imports NumPy, which most comparisons do not need

    law = amdahl([*paces], rates)
    if law is None or not 1e-3 < law.contention < 1 or not law.is_close([*paces], rates, CLOSE):
        return ""
    return f" (by Amdahl's law, its throughput ends at {factor(1 / law.contention)} that of one worker)"
