"""The result of a contest in which the sequential baseline competes too: won, tied or undecided.

The fastest competitor meets each of the others in a duel. It has won the contest if it wins all duels. The contest is
tied if the other duels are all ties, and otherwise it is undecided.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from harness.compare.ranking.lines import RankedLine
from harness.compare.verdict.judge import LOST, UNDECIDED, WON, Verdict, combine_outcomes


@dataclass(frozen=True)
class Duel:
    """How the fastest competitor has done against another one.

    Args:
        rival: the other competitor; None for the sequential baseline.
        verdict: the judge's verdict; None if the rival stopped too early to have lost, or is a baseline that is gone.
        is_variant: whether both are the winning algorithm with different settings, so that the duel decides nothing.
    """

    rival: RankedLine | None
    verdict: Verdict | None
    is_variant: bool = False

    @property
    def outcome(self) -> str:
        """`WON`, `TIED` or `UNDECIDED`. A competitor that is faster only with some of its seeds has not won."""
        if self.verdict is None or self.verdict.outcome == LOST:
            return UNDECIDED
        return self.verdict.outcome


@dataclass(frozen=True)
class ContestResult:
    """The fastest competitor under one condition, and how it has done against the others.

    Args:
        first: the fastest cell; None if the sequential baseline is faster, or if no cell has a result.
        duels: one for each other competitor that has a result, or that stopped too early to have one.
        is_contested: whether some competitor has a result, and has at least one other to compete with.
    """

    first: RankedLine | None
    duels: Sequence[Duel] = ()
    is_contested: bool = True

    @property
    def outcome(self) -> str:
        """`WON`, `TIED` or `UNDECIDED`; "" if there was no contest."""
        if not self.is_contested:
            return ""
        return combine_outcomes(duel.outcome for duel in self.open_duels)

    @property
    def is_led_by_baseline(self) -> bool:
        """Whether the sequential baseline is the fastest competitor, even if its lead is too small for a win."""
        return self.is_contested and self.first is None

    @property
    def open_duels(self) -> list[Duel]:
        """The duels that keep the fastest competitor from winning."""
        return [duel for duel in self.duels if duel.outcome != WON and not duel.is_variant]

    @property
    def closest_duel(self) -> Duel | None:
        """The duel with the smallest lead, other than those between variants; None if no other has a result."""
        judged = []
        for duel in self.duels:
            if duel.verdict and not duel.is_variant:
                judged.append((duel.verdict.lead.value, duel))
        return min(judged, key=lambda pair: pair[0])[1] if judged else None

    @property
    def seeds_needed(self) -> int:
        """About how many seeds in all would decide; 0 if the contest is decided, or if seeds would not help.

        Duels against other algorithms are counted if there are any, since the variants of one may win together.
        """
        option = self.first.cell.option if self.first else ""  # the fastest algorithm, without its settings
        against_others = [duel for duel in self.open_duels if duel.rival is None or duel.rival.cell.option != option]
        deciding_duels = against_others or self.open_duels
        return max((duel.verdict.seeds_needed for duel in deciding_duels if duel.verdict), default=0)

    def rate(self, line: RankedLine) -> str:
        """Return the outcome for one cell of the contest, which may also be `LOST`; "" if there was no contest."""
        if not self.is_contested:
            return ""
        if self.first and line.cell is self.first.cell:
            return combine_outcomes(duel.outcome for duel in self.duels)
        for duel in self.duels:
            if duel.rival and duel.rival.cell is line.cell and duel.outcome != WON:
                return duel.outcome
        return LOST
