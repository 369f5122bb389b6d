"""The content of a table for a paper: its rows with the numbers of the terminal's ranking, and its caption.

`footnotes.py` writes the sentences on the baseline and the caveats, and `paper.py` sets everything in type.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import fmean
from string import ascii_lowercase
from typing import NamedTuple

from harness.compare.grouping.quantities import SENT, average_bytes_to_target, measure_spread
from harness.compare.grouping.statistics import Interval
from harness.compare.ranking.lines import COMMON, EPOCH, RANKED_BY, SPEEDUPS, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.labels import format_value, list_common_settings
from harness.compare.reports.footnotes import describe_baseline, list_row_notes, list_table_notes
from harness.compare.text.columns import format_factor
from harness.compare.text.partners import name_algorithm, workers
from harness.compare.text.ranking_grid import choose_time_unit
from harness.compare.text.sentences import join_words
from harness.compare.text.table import title
from harness.compare.verdict.contests import KINDS, Contest, hold_contests
from harness.compare.verdict.judge import TIED, UNDECIDED, WON
from harness.target import LOSS
from harness.terminal.numbers import BYTE_UNITS, TIME_UNITS, format_estimate, format_quantity, written

ABOUT = "≈"
SPEEDUP_HEADERS = {"time_to_target": "speedup", "throughput": "throughput speedup"}
SPEEDUP_HEADERS["statistical_efficiency"] = "statistical efficiency"
OUTCOMES = {
    WON: "A method in bold is faster than all others under its condition.",
    TIED: "Where a note says so, bold marks a tie for the first place.",
    UNDECIDED: "Italics mark an undecided contest: the runs show neither a win nor a tie.",
}


class Entry(NamedTuple):
    """One result of a row.

    Args:
        spread: its interval or its standard deviation, as text.
        num_seeds: the number of seeds from which the result is taken; 0 if the result is not a number.
    """

    text: str = ""
    spread: str = ""
    num_seeds: int = 0


@dataclass(frozen=True)
class SheetRow:
    """One method under one condition.

    Args:
        values: the condition's value of each of the sheet's `factors`.
        condition: these values in words, such as "4 workers, data=by_label".
        outcome: how the method stands in its contest; "" if it has no rival, or if throughput decides.
        results: the number of seeds (the column "n") and the results, each in parts that may stand on separate lines.
        letters: the letters of the footnotes that concern this row.
    """

    values: list[str]
    condition: str
    method: str
    outcome: str
    results: list[list[str]]
    letters: list[str]


@dataclass(frozen=True)
class Sheet:
    """The text of a table on one clock.

    Args:
        factors: the names of the settings that tell its conditions apart.
        headers: the headers of the rows' `results`.
        notes: the sentences below the table, each with its letter, or with "" if it concerns the whole table.
    """

    caption: str
    factors: list[str]
    headers: list[str]
    rows: list[SheetRow]
    notes: list[tuple[str, str]]


def list_sheets(ranked: Sequence[RankingTable]) -> list[Sheet]:
    """Return a sheet for each problem and clock."""
    sheets = []
    for table in ranked:
        for kind in KINDS:
            if table.key and table.on(kind):
                sheets.append(_fill_sheet(table, kind))
    return sheets


def _fill_sheet(table: RankingTable, kind: str) -> Sheet:
    """Return the sheet of one clock, "real" or "simulated". Its rows go contest by contest, each in order of rank."""
    design = table.design
    contests = hold_contests(table, kind)
    factors = []  # the settings that differ between the conditions
    for name in design.condition_factors:
        if len({contest.condition[name] for contest in contests}) > 1:
            factors.append(name)
    entries = {id(line): _list_entries(table, line) for line in table.on(kind)}
    headers = _choose_headers(list(entries.values()))
    standings: list[tuple[Contest, RankedLine, str]] = []  # for each row: its contest, its line and its outcome
    for contest in contests:
        standings += [(contest, line, _rate_line(table, contest, line)) for line in contest.standing]
    notes_by_row = [list_row_notes(table, contest, line, outcome) for contest, line, outcome in standings]
    letters = _assign_letters(notes_by_row)

    rows = []
    for (contest, line, outcome), row_notes in zip(standings, notes_by_row, strict=True):
        results = _format_results(line, [entries[id(line)].get(header, Entry()) for header in headers])
        row_letters = sorted(letters[note] for note in row_notes if letters[note])
        method = design.name_method(line.cell)
        condition = {name: contest.condition[name] for name in factors}
        values = [format_value(name, value) for name, value in condition.items()]
        rows.append(SheetRow(values, design.name_condition(condition), method, outcome, results, row_letters))

    caption = [_describe_setting(table, kind), describe_baseline(table, kind)]
    outcomes = {row.outcome for row in rows}
    caption += [sentence for outcome, sentence in OUTCOMES.items() if outcome in outcomes]
    notes = [("", sentence) for sentence in (*_explain_numbers(table, kind, headers), *list_table_notes(table, kind))]
    notes += [(letter, sentence) for sentence, letter in letters.items()]
    names = list(map(design.name_factor, factors))
    return Sheet(" ".join(filter(None, caption)), names, ["n", *headers], rows, notes)


def _rate_line(table: RankingTable, contest: Contest, line: RankedLine) -> str:
    """Return the outcome that a row shows by bold or italics; "" without a rival, or if throughput decides instead."""
    if len(contest.lines) < 2 or contest.key != table.key:
        return ""
    outcome = contest.result.rate(line)
    if outcome == TIED and contest.result.outcome == UNDECIDED:  # a third method may still beat both
        return UNDECIDED
    return outcome


def _assign_letters(sentences_by_row: Sequence[Sequence[str]]) -> dict[str, str]:
    """Return a letter for each note, in the order of the rows: a to z, then aa, bb. With only one row, all are ""."""
    letters: dict[str, str] = {}
    for sentences in sentences_by_row:
        for sentence in sentences:
            rounds, place = divmod(len(letters), len(ascii_lowercase))
            letters.setdefault(sentence, ascii_lowercase[place] * (rounds + 1))
    return letters if len(sentences_by_row) > 1 else dict.fromkeys(letters, "")


def _choose_headers(entries_by_row: Sequence[dict[str, Entry]]) -> list[str]:
    """Return the header of the time, and those of the other results that are filled in for at least one row."""
    time_header, *other_headers = entries_by_row[0]
    filled_headers = [header for header in other_headers if any(entries[header].text for entries in entries_by_row)]
    return [time_header, *filled_headers]


def _list_entries(table: RankingTable, line: RankedLine) -> dict[str, Entry]:
    """Return all results of a row by their headers, the time first."""
    unit = choose_time_unit(table)
    clock_unit = f"virtual {unit}" if line.cell.clock == "virtual" else unit
    time = _format_time(line, TIME_UNITS[unit])
    entries = {f"{RANKED_BY[table.key]} ({clock_unit})": time}
    if table.first_run.has_chosen_target:  # the runs had no target of their own, so show their time per epoch too
        entries[f"{RANKED_BY[EPOCH]} ({clock_unit})"] = _format_time(RankedLine(line.cell, EPOCH), TIME_UNITS[unit])
    if table.unit:
        entries[f"{table.unit}/s"] = Entry(written(line.rate), "", time.num_seeds) if line.rate else Entry()
    speedups = _format_speedups(line)
    for name, header in SPEEDUP_HEADERS.items():
        entries[header] = speedups.get(name, Entry())
    sent_bytes = average_bytes_to_target(line.cell)
    entries["sent"] = Entry()
    if sent_bytes:
        entries["sent"] = Entry(format_quantity(sent_bytes, BYTE_UNITS), "", _count_seeds(line, SENT))
    for key in _list_metrics(table):
        entries[key] = _format_metric(line, key)
    return entries


def _list_metrics(table: RankingTable) -> list[str]:
    """Return the metrics whose final values a sheet has. A table without a target adds the loss and its own metric."""
    added = dict.fromkeys([LOSS, table.target.metric]) if table.had_no_target else {}
    return [metric for metric in added if metric not in table.metrics] + list(table.metrics)


def _count_seeds(line: RankedLine, *keys: str) -> int:
    """Return the number of seeds with a run that has all these keys of `summary.json`. Without keys, all count."""
    return len({run.repetition for run in line.cell.runs if set(keys) <= run.summary.keys()})


def _format_results(line: RankedLine, entries: Sequence[Entry]) -> list[list[str]]:
    """Return a row's column "n", and then its entries, the time first. An entry with another n states that n."""
    num_seeds = _count_seeds(line)
    num_timed = entries[0].num_seeds  # the seeds that have a time
    n = num_timed or num_seeds
    n_column = [f"{n} of {num_seeds}" if n < num_seeds else str(num_seeds)]
    blown_up_seeds = {run.repetition for run in line.cell.runs if run.has_blown_up}
    if blown_up_seeds and num_timed == num_seeds:  # such a seed may still have a time per epoch, so n would hide it
        n_column.append(f"({len(blown_up_seeds)} blew up)")
    results = [n_column]
    for entry in entries:
        other_n = "" if entry.num_seeds in (0, n) else f"(n = {entry.num_seeds})"
        results.append(list(filter(None, [entry.text, entry.spread, other_n])))
    return results


def _format_time(line: RankedLine, unit_s: float) -> Entry:
    if line.time is not None:
        about = ABOUT if line.is_rough else ""
        interval = _format_interval(line.time, lambda time_s: written(time_s / unit_s))
        return Entry(about + written(line.time.value / unit_s), interval, _count_seeds(line, line.key))
    if line.cell.has_blown_up:
        return Entry("blew up")
    if line.lost:  # a run has reached the target and fallen back
        return Entry("not held")
    return Entry(f"> {written(line.missed_s / unit_s)}" if line.missed_s else "")


def _format_speedups(line: RankedLine) -> dict[str, Entry]:
    """Return the speedup and its factors by the names in `SPEEDUPS`: to the target, or else at the common value."""
    speedups = dict(line.speedups)
    summary_keys = [SPEEDUPS[name] for name in speedups]  # a seed counts for n if a run of it has all of these
    is_rough = line.has_rough_speedup
    if line.common_speedups:  # taken at the common value, the best one that both the run and its baseline reach
        speedups = dict(line.common_speedups)
        throughput = speedups["time_to_target"].value / speedups["statistical_efficiency"].value
        speedups["throughput"] = Interval(throughput, low=throughput, high=throughput, size=1)
        summary_keys = list(COMMON.values())
        is_rough = line.has_rough_common_value
    entries = {}
    for name, speedup in speedups.items():
        about = interval = ""
        if name != "throughput":  # the throughput speedup is shown as a bare number
            about = ABOUT if is_rough else ""
            interval = _format_interval(speedup, format_estimate if line.cell.has_one_seed else format_factor)
        entries[name] = Entry(about + format_factor(speedup.value), interval, _count_seeds(line, *summary_keys))
    return entries


def _format_interval(interval: Interval, format_end: Callable[[float], str]) -> str:
    if not interval.is_known:
        return ""
    ends = [format_end(end).replace(",", "") for end in (interval.low, interval.high)]  # a comma separates the ends
    return f"[{', '.join(ends)}]"


def _format_metric(line: RankedLine, key: str) -> Entry:
    values = line.cell.values(key)
    if not values:
        return Entry()
    deviation = measure_spread(line.cell, key).deviation
    spread = "" if deviation is None else f"± {written(deviation, digits=2)}"
    return Entry(f"{fmean(values):.4g}", spread, _count_seeds(line, key))


def _describe_setting(table: RankingTable, kind: str) -> str:
    """Return the first sentence of the caption: the problem, the target, and what all rows share."""
    cells = [line.cell for line in table.on(kind)]
    words = "measured" if kind == "real" else "simulated"
    if len({cell.machine for cell in cells}) == 1:
        words += f" on {cells[0].machine}"
    shared = list_common_settings(list(map(name_algorithm, cells)))
    if len({cell.num_workers for cell in cells}) == 1:
        shared.insert(0, workers(cells[0]))
    if shared:
        words += f" with {join_words(shared)}"
    return f"{title(table).replace('<=', '≤').replace('>=', '≥')}, {words}."


def _explain_numbers(table: RankingTable, kind: str, headers: Sequence[str]) -> list[str]:
    """Return the sentences that say which averages and which intervals a sheet has."""
    lines = table.on(kind)
    has_speedups = SPEEDUP_HEADERS["time_to_target"] in headers
    averaged = "Times and speedups" if SPEEDUP_HEADERS["throughput"] in headers else "Times"
    sentences = ["n is the number of seeds."]
    has_means = any(len(line.cell.runs) > 1 for line in lines)
    if has_means:
        sentences = [f"{averaged} are geometric means over n seeds."]
    if any(0 < _count_seeds(line, line.key) < _count_seeds(line) for line in lines):
        sentences.append("Where n reads k of m, only k of the m seeds have these results.")
    sentences += _explain_intervals(lines)
    if has_speedups:
        sentences.append("The speedup is the throughput speedup times the statistical efficiency.")
    if "sent" in headers:
        sentences.append("Sent is the arithmetic mean of the bytes that all workers sent until the target.")
    metrics = [key for key in _list_metrics(table) if key in headers]
    if metrics:
        deviation = " ± standard deviation" if has_means else ""
        sentences.append(f"For {join_words(metrics)}, the table has the arithmetic mean{deviation} of the final value.")
    return sentences


def _explain_intervals(lines: Sequence[RankedLine]) -> list[str]:
    """Return a sentence for each kind of interval that some lines have."""
    sentences = {}  # by what the interval is taken from
    for line in lines:
        speedups = line.common_speedups or line.speedups
        intervals = [line.time, speedups.get("time_to_target"), speedups.get("statistical_efficiency")]
        if not any(interval and interval.is_known for interval in intervals):
            continue
        if not line.cell.has_one_seed and _count_seeds(line, line.key) != 1:
            sentences["seeds"] = "Brackets hold 95% intervals over the seeds."
        elif line.time and line.time.is_known:
            sentences["repetitions"] = (
                "For a single seed that was repeated, brackets hold 95% intervals over the repetitions, "
                "which for speedups are widened by the noise of the curves."
            )
        else:
            sentences["noise"] = (
                "For a single run, brackets hold the range that the noise of its curve, of the baseline's curve and "
                "of repeated timings allows, which is no interval over seeds."
            )
    return [sentences[source] for source in ("seeds", "repetitions", "noise") if source in sentences]
