"""The table that a tuning printed before it had the ranking of a sweep."""

from collections.abc import Iterator, Sequence

from harness.commands.tune.answer import Contest, Entry
from harness.commands.tune.lines import Cells, format_factor, format_interval, format_time, format_tuned
from harness.compare.verdict.judge import TIED, UNDECIDED

MARKS = {TIED: "=", UNDECIDED: "?"}  # these replace the rank of a row that the first one does not beat
LEFT = ("algorithm", "hardware", "tuned")  # the columns that are aligned to the left


def table(contest: Contest) -> list[Cells]:
    """Return a row of cells for each winner. A row that the first does not beat has one of `MARKS` for its rank."""
    rows = []
    for rank, row in enumerate(contest.rows, 1):
        entry = contest.entry(row)
        cells = {"#": MARKS.get(row.rate_against(contest.rows[0]), str(rank)) if rank > 1 else "1"}
        cells |= {"algorithm": " ".join([entry["algorithm"], *entry["varied"]]), "hardware": entry["hardware"]}
        cells |= {"workers": str(row.num_workers), "global batch": f"{row.global_batch:,}"}
        cells["learning rate"] = f"{entry['learning_rate']:g}" if row.winner.runs else ""
        cells["tuned"] = format_tuned(row, with_rate=False) if row.winner.runs else ""
        cells["time to target"] = format_time(contest, entry["time_to_target_s"])
        cells["95% interval"] = format_interval(row)
        cells["speedup = throughput x stat."] = _format_speedup(entry)
        ends = entry["speedup_low"], entry["speedup_high"]
        cells["its interval"] = "" if None in ends else " to ".join(map(format_factor, ends))
        cells[" "] = ", ".join(mark for mark in ("disturbed", "rough") if entry[mark])  # a column without a heading
        needs_no_count = row.is_whole or not row.winner.runs  # all of its seeds held the target, or none ran
        cells["seeds"] = "" if needs_no_count else f"{len(row.summaries)} of {len(row.winner.runs)}"
        rows.append(cells)
    for key in list(rows[0]):  # drop the empty columns, and the hardware if all rows have the same
        texts = {cells[key] for cells in rows}
        if not any(texts) or (key == "hardware" and len(texts) == 1):
            for cells in rows:
                del cells[key]
    return rows


def aligned(rows: Sequence[Cells]) -> Iterator[str]:
    """Yield the lines of a table.

    >>> print(*aligned([{"algorithm": "ddp", "workers": "2"}]), sep="|")
    algorithm  workers|ddp              2
    """
    columns = []
    for heading in rows[0]:
        texts = [heading, *(row[heading] for row in rows)]
        width = max(map(len, texts))
        pad = str.ljust if heading in LEFT else str.rjust
        columns.append([pad(text, width) for text in texts])
    for line in zip(*columns, strict=True):
        yield "  ".join(line).rstrip()


def _format_speedup(entry: Entry) -> str:
    factors = entry["speedup"], entry["throughput_speedup"], entry["statistical_efficiency"]
    return "" if entry["speedup"] is None else "{} = {} x {}".format(*map(format_factor, factors))
