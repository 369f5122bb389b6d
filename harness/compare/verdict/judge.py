"""The one rule by which a method beats another, in sweeps, in `twinclock compare` and in `twinclock tune`.

| the two methods have | the lead must be |
|---|---|
| several seeds, or repetitions of a throughput | above `SMALLEST`, with its whole 95% interval above 1 |
| repetitions of one seed, and compete to a target | above `NOISE`, with its whole 95% interval above 1 |
| a single run each | above `NOISE` |
| a single simulated run each, and compete in throughput | above `SMALLEST` |

The lead must also exceed the uncertainty of rough times. Anything less is a tie.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from harness.compare.grouping.statistics import Interval, ratio, unpaired_ratio

NOISE = 1.1  # single runs that differ by less than this factor tie
SMALLEST = 1.01  # a smaller lead is a tie however certain it is


@dataclass(frozen=True)
class Times:
    """The times that a method takes for the same work.

    Args:
        by_seed: the times of the repetitions of each seed.
        uncertainty: the fraction by which the times may be off because they are rough.
        is_exact: whether one run is enough, since the times depend neither on the seed nor on the host.
        needs_seeds: whether the times depend on the seed, which no repetition of a single seed can show.
    """

    by_seed: Mapping[Any, Sequence[float]]
    uncertainty: float = 0.0
    is_exact: bool = False
    needs_seeds: bool = False


@dataclass(frozen=True)
class Verdict:
    """The result of comparing two methods.

    Args:
        lead: the second method's time / the first one's.
        wins: whether the runs show that the first method is faster.
    """

    lead: Interval
    wins: bool


def judge(first: Times, second: Times) -> Verdict:
    """Decide whether the first method beats the second. If neither beats the other, they tie.

    >>> judge(Times({0: [1.0]}), Times({0: [1.05]})).wins, judge(Times({0: [1.0]}), Times({0: [1.2]})).wins
    (False, True)
    >>> judge(Times({0: [1.0], 1: [2.0]}), Times({0: [1.05], 1: [2.1]})).wins
    True
    """
    lead = _measure_lead(first.by_seed, second.by_seed)
    if lead.value <= max(SMALLEST, 1 + first.uncertainty, 1 + second.uncertainty):
        return Verdict(lead, wins=False)
    has_one_seed = any(times.needs_seeds and len(times.by_seed) == 1 for times in (first, second))
    if has_one_seed and lead.value <= NOISE:
        return Verdict(lead, wins=False)
    if lead.is_known:
        return Verdict(lead, wins=lead.low > 1)
    return Verdict(lead, wins=(first.is_exact and second.is_exact) or lead.value > NOISE)


def _measure_lead(first: Mapping[Any, Sequence[float]], second: Mapping[Any, Sequence[float]]) -> Interval:
    """Return the ratio of the second times to the first. Runs with equal seeds start alike, so they are paired."""
    seeds = [seed for seed in first if seed in second]
    if len(seeds) > 1:
        return ratio([second[seed] for seed in seeds], [first[seed] for seed in seeds])
    unpaired = unpaired_ratio(list(second.values()), list(first.values()))
    if not seeds or (unpaired.is_known and len(first) + len(second) > 2):
        return unpaired
    (seed,) = seeds
    if len(first[seed]) == len(second[seed]):
        return ratio([second[seed]], [first[seed]])
    return unpaired_ratio([second[seed]], [first[seed]])
