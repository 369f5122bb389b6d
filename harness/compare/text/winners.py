"""The map of winners: who wins under each condition, and by how much. The terminal and a figure show it."""

from collections.abc import Sequence
from dataclasses import dataclass

from harness.compare.grouping.design import order_value
from harness.compare.ranking.lines import RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.text.sentences import describe_ratio
from harness.compare.verdict.contests import KINDS, Contest, list_map_contests
from harness.compare.verdict.duels import THROUGHPUT
from harness.compare.verdict.judge import TIED, WON

COLUMNS = 6  # a factor with more values runs down the map, since it would not fit across
NAMED = 3  # the most competitors that the map names where none has won
BASELINE = "sequential"


@dataclass(frozen=True)
class WinnerMap:
    """The contests of a table in a grid.

    Args:
        columns: the values of one factor in words; [""] if there is only one column.
        contests: the contests by the names of their row and their column, in the order of the rows.
    """

    columns: Sequence[str]
    contests: dict[tuple[str, str], Contest]

    @property
    def rows(self) -> list[str]:
        """The names of the rows, which give the clock and the values of the other factors."""
        return list(dict.fromkeys(row for row, _ in self.contests))


def map_winners(table: RankingTable) -> WinnerMap | None:
    """Return the map of `table.family`, or else of the table; None unless methods compete under several conditions."""
    for source in filter(None, (table.family, table)):  # a family joins the tables of a sweep over a problem's setting
        contests = [contest for kind in KINDS for contest in list_map_contests(source, kind)]
        if contests:
            return _arrange_contests(contests)
    return None


def describe_outcome(contest: Contest) -> tuple[str, str]:
    """Return the result of a contest as a heading and a detail, such as ("gossip", "1.31x")."""
    result = contest.result
    if not result.outcome:
        return "no result", ""
    if result.outcome == WON:
        return BASELINE if result.is_led_by_baseline else contest.winner, _describe_lead(contest)
    heading = "tie:" if result.outcome == TIED else "undecided:"
    names = [_name_competitor(contest, result.first)]
    names += [_name_competitor(contest, duel.rival) for duel in result.duels if duel.outcome != WON]
    if len(names) > NAMED:
        return heading, f"{len(names)} methods"
    return heading, ", ".join(names)


def _describe_lead(contest: Contest) -> str:
    """Return the winner's lead over the next, or "alone" if no other competitor has a result.

    The next is named, as in "1.31x over sequential", only if either of the two is the sequential baseline.
    """
    duel = contest.result.closest_duel
    if contest.result.is_led_by_baseline and duel is None:
        return "alone"  # the baseline has held the target, so "in throughput" would be wrong
    words = "alone"
    if duel and duel.verdict:
        words = describe_ratio(duel.verdict.lead)
        if duel.rival is None or contest.result.is_led_by_baseline:  # the rival None is the baseline
            words += f" over {_name_competitor(contest, duel.rival)}"
    return f"{words} in throughput" if contest.key == THROUGHPUT else words


def _name_competitor(contest: Contest, line: RankedLine | None) -> str:
    return contest.design.name_method(line.cell) if line else BASELINE


def _arrange_contests(contests: Sequence[Contest]) -> WinnerMap:
    """Return the map. Its columns are the factor with the most values, up to `COLUMNS`; the others make its rows."""
    design = contests[0].design
    values_by_factor = {}
    for setting in design.condition_factors:
        values = sorted({contest.condition[setting] for contest in contests}, key=order_value)
        if len(values) > 1:
            values_by_factor[setting] = values
    fitting = [setting for setting, values in values_by_factor.items() if len(values) <= COLUMNS]
    across = max(fitting, key=lambda setting: len(values_by_factor[setting]), default="")  # the factor of the columns
    down = [setting for setting in values_by_factor if setting != across]  # the factors of the rows
    has_both_clocks = len({contest.lines[0].cell.kind for contest in contests}) > 1

    def order_contest(contest: Contest) -> list:  # by clock, "real" first, and then by the factors of the rows
        return [contest.lines[0].cell.kind, *(order_value(contest.condition[setting]) for setting in down)]

    placed = {}
    for contest in sorted(contests, key=order_contest):
        names = [design.name_condition({setting: contest.condition[setting] for setting in down})]
        if has_both_clocks:
            names.insert(0, contest.lines[0].cell.kind)
        column = design.name_condition({across: contest.condition[across]}) if across else ""
        row = ", ".join(filter(None, names))
        placed[row, column] = contest
    if not across:
        return WinnerMap([""], placed)
    return WinnerMap([design.name_condition({across: value}) for value in values_by_factor[across]], placed)
