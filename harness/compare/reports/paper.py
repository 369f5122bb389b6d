"""A table for a paper, in LaTeX and Markdown: the mean and the standard deviation over seeds of each method's results.

The LaTeX needs no package. Names that users typed are escaped in both formats.
"""

import math
import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from harness.compare.grouping.quantities import SENT, Spread, measure_spread
from harness.compare.ranking.lines import RANKED_BY, SPEEDUPS, TARGET, Line
from harness.compare.ranking.rows import Table
from harness.compare.reading.labels import format_value
from harness.compare.text.table import title
from harness.compare.verdict.contests import KINDS, hold_contests
from harness.terminal.numbers import BYTE_UNITS, TIME_UNITS, choose_unit, written

LEGEND = "Arithmetic mean ± standard deviation over n seeds."
BOLD = "Bold: the fastest method under its condition, and those that tie with it."
MARKS = {
    "of": "Where n reads 2 of 3, the results at the target are those of the seeds that held it.",
    "~": "~: the time lies between evaluations that are far apart.",
    "!": "!: other programs disturbed a run or its baseline.",
    "?": "?: the timings cannot be believed.",
}
RATE = "rate"  # stands in place of a key for the work per second by which steps are ranked
PAGE_ROWS = 40  # LaTeX cannot break a table across pages, so a longer one is split
_LATEX = {"\\": r"\textbackslash{}", "~": r"\textasciitilde{}", "^": r"\textasciicircum{}", "<": "$<$", ">": "$>$"}
_LATEX["λ"] = r"$\lambda$"  # Unicode spells it differently
_LATEX |= {"|": "$|$", "±": r"$\pm$", "µ": r"$\mu$", '"': r'\texttt{"}', "[": "{[}", "]": "{]}", "*": "{*}", "`": "{`}"}
_LATEX |= {letter: f"\\{letter}" for letter in "&%$#_{}"} | {letter: letter for letter in "ßæÆœŒøØłŁ"}
_ACCENTS = "\u0300\u0301\u0302\u0303\u0308\u030a\u030c\u0327"  # those that LaTeX's default font has
_GREEK = "αβγδεζηθκμνξπρστφχψω"


class _Column(NamedTuple):
    """A result: its header, its key of `summary.json`, and the size of its unit."""

    header: str
    key: str
    size: float = 1.0


@dataclass(frozen=True)
class _Sheet:
    """The text of a table. The first `num_names` columns name a row, and the others hold numbers."""

    caption: str
    headers: list[str]
    num_names: int
    rows: list[list[str]]
    is_bold: list[bool]


def write_markdown(ranked: Sequence[Table]) -> str:
    """Return a Markdown table with its caption for each problem and clock."""
    lines = []
    for sheet in _list_sheets(ranked):
        lines += [_escape_markdown(sheet.caption), ""]
        lines.append(f"| {' | '.join(map(_escape_markdown, sheet.headers))} |")
        lines.append("|" + ":--|" * sheet.num_names + "--:|" * (len(sheet.headers) - sheet.num_names))
        for row, is_bold in zip(sheet.rows, sheet.is_bold, strict=True):
            texts = list(map(_escape_markdown, row))
            if is_bold:
                texts[sheet.num_names - 1] = f"**{texts[sheet.num_names - 1]}**"
            lines.append(f"| {' | '.join(texts)} |")
        lines.append("")
    return "\n".join(lines)


def write_latex(ranked: Sequence[Table]) -> str:
    """Return a LaTeX `table` environment for each problem and clock."""
    lines: list[str] = []
    for sheet in _list_sheets(ranked):
        for first in range(0, len(sheet.rows), PAGE_ROWS):
            if lines:
                lines.append(r"\clearpage" if len(sheet.rows) > PAGE_ROWS or len(ranked) > 8 else "")
            lines += _write_latex_page(sheet, first)
    return "\n".join([*lines, ""])


def _write_latex_page(sheet: _Sheet, first: int) -> list[str]:
    columns = "l" * sheet.num_names + "r" * (len(sheet.headers) - sheet.num_names)
    lines = [r"\begin{table}[htbp]", r"\centering\footnotesize\setlength{\tabcolsep}{4pt}"]
    lines += [rf"\caption{{{_escape_latex(sheet.caption)}}}\smallskip", rf"\begin{{tabular}}{{{columns}}}", r"\hline"]
    upper, lower = zip(*map(_split_header, sheet.headers), strict=True)
    for words in (upper, lower):
        lines.append(" & ".join(map(_escape_latex, words)) + r" \\")
    lines.append(r"\hline")
    for place in range(first, min(first + PAGE_ROWS, len(sheet.rows))):
        texts = list(map(_escape_latex, sheet.rows[place]))
        condition = slice(sheet.num_names - 1)
        if place > first and any(sheet.is_bold) and sheet.rows[place][condition] != sheet.rows[place - 1][condition]:
            lines.append(r"\hline")
        if sheet.is_bold[place]:
            texts[sheet.num_names - 1] = rf"\textbf{{{texts[sheet.num_names - 1]}}}"
        lines.append(" & ".join(texts) + r" \\")
    return [*lines, r"\hline", r"\end{tabular}", r"\end{table}"]


def _split_header(header: str) -> tuple[str, str]:
    """Break a header into two lines, before its unit or its last word, so that the table fits a page."""
    for separator in (" (", " ", "/"):
        upper, found_separator, lower = header.rpartition(separator)
        if found_separator:
            return (upper + separator, lower) if separator == "/" else (upper, separator.lstrip() + lower)
    return "", header


def _list_sheets(ranked: Sequence[Table]) -> list[_Sheet]:
    return [_fill_sheet(table, kind) for table in ranked for kind in KINDS if table.key and table.on(kind)]


def _fill_sheet(table: Table, kind: str) -> _Sheet:
    """Return the text of a table on one clock, condition by condition."""
    design = table.design
    contests = hold_contests(table, kind)
    conditions = [name for name in design.condition_factors if len({one.condition[name] for one in contests}) > 1]
    columns = _choose_columns(table, table.on(kind))
    rows = []
    is_bold = []
    for contest in contests:
        best = {id(line) for line in (*contest.finishers[:1], *contest.tied)}
        is_decided = len(contest.lines) > 1 and not contest.races and contest.key == table.key
        for line in contest.standing:
            names = [format_value(name, contest.condition[name]) for name in conditions]
            results = [_format_result(line, column) for column in columns]
            rows.append([*names, design.name_method(line.cell), _count_seeds(line), *results])
            is_bold.append(is_decided and id(line) in best)

    sentences = [f"{title(table)}, {_describe_hardware(table, kind)}.", LEGEND]
    if any(is_bold):
        sentences.append(BOLD)
    numbers = " ".join(text for row in rows for text in row[len(conditions) + 1 :])
    sentences += [meaning for mark, meaning in MARKS.items() if mark in numbers]
    headers = [*map(design.name_factor, conditions), "method", "n", *(column.header for column in columns)]
    return _Sheet(" ".join(sentences), headers, len(conditions) + 1, rows, is_bold)


def _describe_hardware(table: Table, kind: str) -> str:
    cells = [line.cell for line in table.on(kind)]
    words = "measured" if kind == "real" else "simulated"
    if len({cell.machine for cell in cells}) == 1:
        words += f" on {cells[0].machine}"
    counts = sorted({cell.num_workers for cell in cells})
    if len(counts) == 1:
        words += f" with {counts[0]} worker{'' if counts == [1] else 's'}"
    return words


def _choose_columns(table: Table, lines: Sequence[Line]) -> list[_Column]:
    """Return the results that some cell has, in the units in which the smallest values are at least 1."""
    times = [value for line in lines for value in line.cell.values(table.key)]
    time_unit, time_size = choose_unit(min(filter(None, times), default=1.0), TIME_UNITS)
    if lines[0].cell.clock == "virtual":
        time_unit = f"virtual {time_unit}"
    sizes = [value for line in lines for value in line.cell.values(SENT)]
    byte_unit, byte_size = choose_unit(max(sizes, default=0), BYTE_UNITS)
    columns = [
        _Column(f"{RANKED_BY[table.key]} ({time_unit})", table.key, time_size),
        _Column("speedup", SPEEDUPS["time_to_target"]),
        _Column("throughput speedup", SPEEDUPS["throughput"]),
        _Column("statistical efficiency", SPEEDUPS["statistical_efficiency"]),
        _Column(f"sent ({byte_unit})", SENT, byte_size),
    ]
    shown = columns[:1]
    if table.unit:
        shown.append(_Column(f"{table.unit}/s", RATE))
    shown += [column for column in columns[1:] if any(any(line.cell.values(column.key)) for line in lines)]
    return shown + [_Column(key, key) for key in table.metrics]


def _count_seeds(line: Line) -> str:
    """Return the number of seeds, with the number of those that held the target if some did not."""
    repetitions = {run.repetition for run in line.cell.runs}
    held = measure_spread(line.cell, line.key).size
    total = len(repetitions) if len(repetitions) > 1 else max(held, 1)
    return f"{held} of {total}" if 0 < held < total else str(total)


def _format_result(line: Line, column: _Column) -> str:
    if column.key == RATE:
        return written(line.rate) if line.rate else ""
    spread = measure_spread(line.cell, column.key)
    is_time = column.key == line.key
    if spread.mean is None and is_time:
        if line.cell.has_blown_up:
            return "blew up"
        return "not held" if line.lost else f"> {written((line.missed_s or 0.0) / column.size)}"
    if spread.mean is None or (line.cell.has_blown_up and column.key in SPEEDUPS.values()):
        return ""
    marks = ""
    if column.key == SPEEDUPS["time_to_target"]:
        marks += "~" if line.has_rough_speedup else ""
        marks += "!" if any(run.has_disturbed_baseline for run in line.cell.runs) else ""
        marks += "?" if line.doubt else ""
    elif is_time:
        marks += "~" if line.key == TARGET and line.is_rough else ""
        marks += "!" if line.cell.is_disturbed else ""
    return marks + _format_spread(spread, column.size)


def _format_spread(spread: Spread, size: float) -> str:
    """Return a mean with three significant digits, and its deviation with as many decimals.

    >>> _format_spread(Spread(0.02153, 0.00041, 3), 1e-3), _format_spread(Spread(0.9, None, 1), 1)
    ('21.5 ± 0.4', '0.900')
    """
    assert spread.mean is not None
    mean = spread.mean / size
    magnitude = math.floor(math.log10(abs(float(f"{mean:.3g}")))) if mean else 0
    style = ".2e" if not -5 < magnitude < 7 else f".{max(0, 2 - magnitude)}f"
    if spread.deviation is None:
        return format(mean, style)
    return f"{mean:{style}} ± {spread.deviation / size:{style}}"


def _escape_markdown(words: str) -> str:
    return re.sub(r"[\\`*_\[\]<>|&#~$!@:]", _escape_punctuation, " ".join(words.split()))


def _escape_punctuation(match: re.Match) -> str:
    """Escape a character of Markdown. An underscore within a word and a colon before a space mean nothing."""
    before = match.string[match.start() - 1 : match.start()]
    after = match.string[match.end() : match.end() + 1]
    is_harmless = (match[0] == "_" and before.isalnum() and after.isalnum()) or (match[0] == ":" and after == " ")
    return match[0] if is_harmless else f"\\{match[0]}"


def _escape_latex(words: str) -> str:
    """Return text that pdflatex sets as it is. A character that its default font lacks becomes its code point."""
    parts = []
    for letter in unicodedata.normalize("NFC", " ".join(words.split())):
        base, *accents = list(unicodedata.normalize("NFD", letter))
        if letter in _LATEX:
            parts.append(_LATEX[letter])
        elif letter in _GREEK:
            parts.append(f"$\\{unicodedata.name(letter).split()[-1].lower()}$")
        elif (letter.isascii() and letter.isprintable()) or (
            base.isascii() and len(accents) == 1 and accents[0] in _ACCENTS and letter < "\u0180"
        ):
            parts.append(letter)
        else:
            parts.append(f"U+{ord(letter):04X}")
    return re.sub(r"-(?=-)|'(?=')", r"\g<0>{}", "".join(parts))  # two of these would become one sign
