"""The map of winners: which method wins under each condition, and by how much. The terminal and a figure show it."""

from collections.abc import Sequence
from dataclasses import dataclass

from harness.compare.grouping.design import order_value
from harness.compare.ranking.rows import Table
from harness.compare.text.sentences import factor
from harness.compare.verdict.contests import KINDS, THROUGHPUT, Contest, list_map_contests

COLUMNS = 6  # a factor with more values runs down the map, since it would not fit across
NAMED = 3  # the most methods of a tie that the map names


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


def map_winners(table: Table) -> WinnerMap | None:
    """Return the map of a table, or of its family if it has one; None unless methods compete under two conditions."""
    for source in filter(None, (table.family, table)):
        contests = [contest for kind in KINDS for contest in list_map_contests(source, kind)]
        if contests:
            return _arrange_contests(contests)
    return None


def describe_outcome(contest: Contest) -> tuple[str, str]:
    """Return the result of a contest as a heading and a detail, such as ("gossip", "1.31x")."""
    if contest.winner:
        lead = factor(contest.verdict.lead.value) if contest.verdict else "alone"
        return contest.winner, f"{lead} in throughput" if contest.key == THROUGHPUT else lead
    if contest.races:
        return "undecided", ""
    if contest.leader is None:
        return "no result", ""
    names = [contest.design.name_method(line.cell) for line in (contest.leader, *contest.tied)]
    if len(names) > NAMED:
        return "tie:", f"{len(names)} methods"
    return "tie:", ", ".join(names)


def _arrange_contests(contests: Sequence[Contest]) -> WinnerMap:
    """Put the factor with the most values across, if they fit, and all others down."""
    design = contests[0].design
    values_by_factor = {}
    for setting in design.condition_factors:
        values = sorted({contest.condition[setting] for contest in contests}, key=order_value)
        if len(values) > 1:
            values_by_factor[setting] = values
    fitting = [setting for setting, values in values_by_factor.items() if len(values) <= COLUMNS]
    across = max(fitting, key=lambda setting: len(values_by_factor[setting]), default="")
    has_both_clocks = len({contest.lines[0].cell.kind for contest in contests}) > 1
    down = [setting for setting in values_by_factor if setting != across]

    def order_contest(contest: Contest) -> list:
        return [contest.lines[0].cell.kind, *(order_value(contest.condition[setting]) for setting in down)]

    placed = {}
    for contest in sorted(contests, key=order_contest):
        names = [design.name_condition({setting: contest.condition[setting] for setting in down})]
        if has_both_clocks:
            names.insert(0, contest.lines[0].cell.kind)
        column = design.name_condition({across: contest.condition[across]}) if across else ""
        placed[", ".join(filter(None, names)), column] = contest
    if not across:
        return WinnerMap([""], placed)
    return WinnerMap([design.name_condition({across: value}) for value in values_by_factor[across]], placed)
