"""The one rule by which two methods are compared, in sweeps, in `twinclock compare` and in `twinclock tune`.

The *lead* of the first method is the second one's time divided by its own.

| outcome | the lead |
|---|---|
| won | is above its floor, and its whole interval is above 1 |
| lost | is such that the second method wins |
| tied | wins for neither, and its whole interval is within 10% of 1 |
| undecided | is anything else |

| the two methods have | the interval | the floor |
|---|---|---|
| several seeds, or repetitions of a throughput | 95%, by Student's t | `SMALLEST` |
| one seed, and compete to a target | from the noise of their curves and timings (`records/noise.py`) | `NOISE` |
| a single real run each, and compete in throughput | from their repeated timings, if any | `NOISE` |
| a single simulated run each, and compete in throughput | none is needed | `SMALLEST` |

A *rough* time lies between evaluations that are far apart. A lead must also exceed the uncertainty of such times. They
cannot tie, and nor can real runs that were timed once.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from harness.compare.grouping.statistics import Interval, count_further_runs, ratio, unpaired_ratio, widen_interval
from harness.environment.sizes import MOST_SEEDS
from harness.records.noise import Noise, estimate_margin

WON = "won"
LOST = "lost"
TIED = "tied"
UNDECIDED = "undecided"

NOISE = 1.1  # single runs do not show a smaller lead, and methods that certainly differ by less may tie
SMALLEST = 1.01  # a smaller lead wins nothing, however certain it is
FIRST_SEEDS = 5  # the seeds to ask for after a single one, which does not show how many are needed


@dataclass(frozen=True)
class Times:
    """The times that a method takes for the same work.

    Args:
        by_seed: the times of the repetitions of each seed.
        uncertainty: the fraction by which the times may be off because they are rough.
        is_exact: whether one run is enough, since the times depend neither on the seed nor on the host.
        needs_seeds: whether the times depend on the seed, which no repetition of a single seed can show.
        noise: the uncertainty that the first run shows by itself. It is used only where seeds give no interval.
    """

    by_seed: Mapping[Any, Sequence[float]]
    uncertainty: float = 0.0
    is_exact: bool = False
    needs_seeds: bool = False
    noise: Noise = field(default=Noise(timing=None))


@dataclass(frozen=True)
class Verdict:
    """The result of comparing two methods.

    Args:
        lead: the second method's time divided by the first one's.
        outcome: `WON`, `LOST`, `TIED` or `UNDECIDED`, for the first method.
        has_one_seed: whether the lead holds only for one seed.
        seeds_needed: about how many seeds in all would decide; 0 if it is decided, or if no number of seeds would.
    """

    lead: Interval
    outcome: str
    has_one_seed: bool = False
    seeds_needed: int = 0

    @property
    def wins(self) -> bool:
        """Whether the runs show that the first method is faster."""
        return self.outcome == WON

    def reverse(self) -> Verdict:
        """Return the same verdict from the side of the second method."""
        high = 1 / self.lead.low if self.lead.low else math.inf
        lead = Interval(1 / self.lead.value, 1 / self.lead.high, high, self.lead.size)
        return replace(self, lead=lead, outcome={WON: LOST, LOST: WON}.get(self.outcome, self.outcome))


def judge(first: Times, second: Times) -> Verdict:
    """Decide whether the first method beats the second, loses to it or ties with it, or whether the runs do not tell.

    >>> first = Times({0: [1.0], 1: [2.0]})
    >>> [judge(first, Times({0: [a], 1: [b]})).outcome for a, b in [(1.05, 2.1), (1.001, 2.0), (1.5, 3.6)]]
    ['won', 'tied', 'undecided']
    """
    lead = _measure_lead(first.by_seed, second.by_seed)
    has_one_seed = min(len(first.by_seed), len(second.by_seed)) == 1
    are_exact = first.is_exact and second.is_exact
    is_timing_known = lead.is_known or are_exact or None not in (first.noise.timing, second.noise.timing)
    lacks_seeds = has_one_seed and (first.needs_seeds or second.needs_seeds)
    uncertainty = max(first.uncertainty, second.uncertainty)
    floor = SMALLEST  # the lead that a win must exceed
    if lacks_seeds or not (lead.is_known or are_exact):  # the two middle rows of the module's second table
        floor = NOISE
        margin = estimate_margin(first.noise, second.noise)
        if margin:
            lead = widen_interval(lead, margin)
    floor = max(floor, 1 + uncertainty)
    low, high = (lead.low, lead.high) if lead.is_known else (lead.value, lead.value)

    if lead.value > floor and low > 1:
        return Verdict(lead, WON, has_one_seed)
    if lead.value < 1 / floor and high < 1:
        return Verdict(lead, LOST, has_one_seed)
    is_within_noise = low >= 1 / NOISE and high <= NOISE
    if is_timing_known and not uncertainty and is_within_noise:
        return Verdict(lead, TIED, has_one_seed)
    return Verdict(lead, UNDECIDED, has_one_seed, _count_seeds(lead, has_one_seed, uncertainty))


def combine_outcomes(outcomes: Iterable[str]) -> str:
    """Return the outcome of a contest, given those of its fastest method against each of the others."""
    not_won = set(outcomes) - {WON}
    if not not_won:
        return WON
    return TIED if not_won == {TIED} else UNDECIDED


def _count_seeds(lead: Interval, has_one_seed: bool, uncertainty: float) -> int:
    """Return how many seeds in all would give a win or a tie, if the further ones have the same mean and spread."""
    gap = abs(math.log(lead.value))
    if uncertainty and gap <= math.log1p(uncertainty):
        return 0  # only denser evaluations can decide
    if has_one_seed or not lead.is_known:
        return FIRST_SEEDS
    to_win = gap if gap > math.log(SMALLEST) else 0.0  # the half-width of the log interval at which a method would win
    to_tie = math.log(NOISE) - gap
    return min(lead.size + count_further_runs(lead, max(to_win, to_tie)), MOST_SEEDS)


def _measure_lead(first: Mapping[Any, Sequence[float]], second: Mapping[Any, Sequence[float]]) -> Interval:
    """Return the ratio of the second times to the first. Runs with equal seeds start alike, so they are paired."""
    seeds = [seed for seed in first if seed in second]
    if len(seeds) > 1:
        return ratio([second[seed] for seed in seeds], [first[seed] for seed in seeds])
    unpaired = unpaired_ratio(list(second.values()), list(first.values()))
    if not seeds or (unpaired.is_known and len(first) + len(second) > 2):  # no seed is shared, or a method has several
        return unpaired
    (seed,) = seeds  # compare the repetitions of the only shared seed
    if len(first[seed]) == len(second[seed]):
        return ratio([second[seed]], [first[seed]])
    return unpaired_ratio([second[seed]], [first[seed]])
