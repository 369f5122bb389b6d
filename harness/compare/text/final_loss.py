"""Names the rows that end with the lowest loss. Without a target, the ranked time says nothing about learning."""

from collections.abc import Sequence

from harness.compare.ranking.lines import Line
from harness.compare.ranking.rows import Table
from harness.compare.text.standings import name_cells
from harness.compare.verdict.contests import Contest
from harness.target import LOSS


def describe_lowest_loss(table: Table, kind: str) -> str:
    """Return the sentence on the lowest final loss of a clock; "" unless it has several rows without a target."""
    lines = table.on(kind)
    if len(lines) < 2 or len({line.cell.problem for line in lines}) > 1:
        return ""
    trained = [line for line in lines if line.final_loss is not None and not line.cell.has_blown_up]
    if not trained:
        return ""
    trained.sort(key=lambda line: line.final_loss or 0.0)
    loss = format_final_loss(trained[0])
    lowest = [line for line in trained if format_final_loss(line) == loss]
    if len(lowest) == len(lines):
        return f"the final {LOSS} is {loss} in all rows"
    contest = Contest({}, lines, table.key, table.design)
    sentence = f"the lowest final {LOSS} is {loss}, that of {name_cells(contest, lowest)}"
    close = _list_overlapping(lowest[0], trained[len(lowest) :])
    if close:
        sentence += f", but its seeds overlap with those of {name_cells(contest, close)}"
    return sentence


def format_final_loss(line: Line) -> str:
    """Return a cell's final loss as the ranking shows it; "" if it has none."""
    return "" if line.final_loss is None else f"{line.final_loss:.4g}"


def _list_overlapping(best: Line, others: Sequence[Line]) -> list[Line]:
    """Return the cells of which a run has ended lower than a run of the best cell."""
    highest = max(best.cell.values(LOSS))
    return [line for line in others if min(line.cell.values(LOSS)) < highest]
