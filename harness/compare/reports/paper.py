"""Sets a table for a paper in LaTeX and in Markdown. `sheets.py` provides its text.

The LaTeX needs no package. To fit the width of `article`, it puts intervals and settings below their numbers and names,
and if necessary conditions above their rows (`has_headings`). Names that users typed are escaped in both formats.
"""

import re
import unicodedata
from collections.abc import Sequence
from dataclasses import replace
from itertools import chain, zip_longest

from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.labels import split_settings
from harness.compare.reports.sheets import Sheet, SheetRow, list_sheets
from harness.compare.verdict.judge import TIED, UNDECIDED, WON

PAGE_LINES = 30  # LaTeX cannot break a table across pages, so one with more lines is split
TEXT_WIDTH_PT = 345  # that of `article` at 10 pt
LETTER_PT = 4.5  # the width of a letter or a digit in the font of the tables; narrow signs count half
GAP_PT = 6  # the space between two columns
_MARKDOWN_STYLES = {WON: "**", TIED: "**", UNDECIDED: "*"}
_LATEX_STYLES = {WON: r"\textbf", TIED: r"\textbf", UNDECIDED: r"\textit"}
_LATEX = {"\\": r"\textbackslash{}", "~": r"\textasciitilde{}", "^": r"\textasciicircum{}", "<": "$<$", ">": "$>$"}
_LATEX["λ"] = r"$\lambda$"  # its Unicode name is "lamda", so it cannot be in `_GREEK`
_LATEX |= {"|": "$|$", "±": r"$\pm$", "µ": r"$\mu$", '"': r'\texttt{"}', "[": "{[}", "]": "{]}", "*": "{*}", "`": "{`}"}
_LATEX |= {letter: f"\\{letter}" for letter in "&%$#_{}"} | {letter: letter for letter in "ßæÆœŒøØłŁ"}
_LATEX |= {"≈": r"$\approx$", "≤": r"$\leq$", "≥": r"$\geq$"}
_ACCENTS = "\u0300\u0301\u0302\u0303\u0308\u030a\u030c\u0327"  # those that LaTeX's default font has
_GREEK = "αβγδεζηθκμνξπρστφχψω"  # the last word of their Unicode names is their command in LaTeX


def write_markdown(ranked: Sequence[RankingTable]) -> str:
    """Return a Markdown table with its caption and its notes for each problem and clock."""
    lines = []
    for sheet in list_sheets(ranked):
        lines += [_escape_markdown(sheet.caption), ""]
        lines.append(_join_markdown([_escape_markdown(text) for text in (*sheet.factors, "method", *sheet.headers)]))
        lines.append("|" + ":--|" * (len(sheet.factors) + 1) + "--:|" * len(sheet.headers))
        for row in sheet.rows:
            style = _MARKDOWN_STYLES.get(row.outcome, "")
            method = style + _escape_markdown(row.method) + style
            if row.letters:
                method += f" ({', '.join(row.letters)})"
            texts = [*map(_escape_markdown, row.values), method]
            texts += [_escape_markdown(" ".join(parts)) for parts in row.results]
            lines.append(_join_markdown(texts))
        lines.append("")
        for paragraph in _list_paragraphs(sheet):
            lines += [_escape_markdown(paragraph), ""]
    return "\n".join(lines)


def write_latex(ranked: Sequence[RankingTable]) -> str:
    """Return a LaTeX `table` environment for each problem and clock, or several for a long table."""
    pages = []
    for sheet in list_sheets(ranked):
        has_headings = bool(sheet.factors) and _estimate_width_pt(sheet, has_headings=False) > TEXT_WIDTH_PT
        for rows in _split_pages(sheet, has_headings):
            pages.append("\n".join(_write_latex_page(replace(sheet, rows=rows), has_headings)))
    separator = "\n\\clearpage\n" if len(pages) > 8 else "\n\n"  # LaTeX holds back only so many tables
    return separator.join(pages) + "\n" if pages else ""


def _join_markdown(texts: Sequence[str]) -> str:
    return f"| {' | '.join(texts)} |"


def _list_paragraphs(sheet: Sheet) -> list[str]:
    """Return the notes on the whole table as one paragraph, and then each note that has a letter."""
    paragraphs = [" ".join(sentence for letter, sentence in sheet.notes if not letter)]
    return paragraphs + [f"({letter}) {sentence}" for letter, sentence in sheet.notes if letter]


def _split_pages(sheet: Sheet, has_headings: bool) -> list[list[SheetRow]]:
    """Return a sheet's rows, divided into pages of about `PAGE_LINES` lines."""
    pages: list[list[SheetRow]] = [[]]
    num_lines = 0
    for row in sheet.rows:
        height = max(map(len, _stack_row(row, has_headings)))
        if has_headings and (not pages[-1] or pages[-1][-1].values != row.values):
            height += 1  # the heading of a new condition
        if pages[-1] and num_lines + height > PAGE_LINES:
            pages.append([])
            num_lines = 0
        pages[-1].append(row)
        num_lines += height
    return pages


def _write_latex_page(sheet: Sheet, has_headings: bool) -> list[str]:
    """Return the lines of one `table` environment. With `has_headings`, each condition stands above its rows."""
    headers = _stack_headers(sheet, has_headings)
    columns = "l" * (len(headers) - len(sheet.headers)) + "r" * len(sheet.headers)
    size = rf"\footnotesize\setlength{{\tabcolsep}}{{{GAP_PT // 2}pt}}"
    if _estimate_width_pt(sheet, has_headings) > TEXT_WIDTH_PT:
        size = r"\scriptsize\setlength{\tabcolsep}{2pt}"
    lines = [r"\begin{table}[htbp]", rf"\caption{{{_escape_latex(sheet.caption)}}}\smallskip"]
    lines.append(rf"\centering{size}\renewcommand{{\arraystretch}}{{1.15}}")
    lines += [rf"\begin{{tabular}}{{@{{}}{columns}@{{}}}}", r"\hline"]
    lines += _join_latex([list(map(_escape_latex, header)) for header in headers])
    has_groups = len({row.condition for row in sheet.rows}) < len(sheet.rows)  # a condition has several rows
    previous = None
    for row in sheet.rows:
        if row.values != previous:  # another condition begins
            if previous is None or has_headings or has_groups:
                lines.append(r"\hline")
            if has_headings:
                lines.append(rf"\multicolumn{{{len(columns)}}}{{@{{}}l}}{{{_escape_latex(row.condition)}}} \\")
        previous = row.values
        lines += _write_latex_row(row, has_headings)
    lines += [r"\hline", r"\end{tabular}\par\smallskip", r"\parbox{\linewidth}{\footnotesize\raggedright"]
    lines.append(" ".join(map(_escape_latex, _list_paragraphs(sheet))) + "}")
    return [*lines, r"\end{table}"]


def _write_latex_row(row: SheetRow, has_headings: bool) -> list[str]:
    """Return the LaTeX lines of a row. The further lines of each column are set in smaller type."""
    stacks = [list(map(_escape_latex, stack)) for stack in _stack_row(row, has_headings)]  # the lines of each column
    method = stacks[0 if has_headings else len(row.values)]  # the edits below change this column of `stacks` in place
    if row.outcome in _LATEX_STYLES:
        method[0] = f"{_LATEX_STYLES[row.outcome]}{{{method[0]}}}"
    if row.letters:  # they refer to the notes below the table
        method[0] += rf"\textsuperscript{{\,{','.join(row.letters)}}}"
    if has_headings:
        method[:] = [rf"\enspace {text}" for text in method]
    for stack in stacks:
        stack[1:] = [rf"{{\scriptsize {text}}}" for text in stack[1:]]
    return _join_latex(stacks)


def _join_latex(stacks: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a row of the table, given the lines of each of its columns."""
    return [" & ".join(texts) + r" \\" for texts in zip_longest(*stacks, fillvalue="")]


def _stack_headers(sheet: Sheet, has_headings: bool) -> list[list[str]]:
    """Return the lines of each column's header."""
    factors = [] if has_headings else sheet.factors
    return [_split_header(header) for header in (*factors, "method", *sheet.headers)]


def _split_header(header: str) -> list[str]:
    """Break a header before its last word, or else after a slash, and before its unit: "time to|target|(s)"."""
    name, bracket, unit = header.partition(" (")
    upper, separator, lower = name.rpartition(" " if " " in name else "/")
    is_rate = name.endswith("/s")  # a header such as "samples/s" stays on one line
    lines = [(upper + separator).rstrip(), lower] if upper and not is_rate else [name]
    if lines[0] == "throughput":  # the word is twice as wide as its numbers
        lines[:1] = ["through-", "put"]
    return [*lines, f"({unit}"] if bracket else lines


def _stack_row(row: SheetRow, has_headings: bool) -> list[list[str]]:
    """Return the lines of each column of a row. A method has its settings below its name."""
    option, bracket, settings = row.method.partition("(")
    method = [option, *split_settings(settings[:-1])] if bracket and settings.endswith(")") else [row.method]
    values = [] if has_headings else [[value] for value in row.values]
    return [*values, method, *row.results]


def _estimate_width_pt(sheet: Sheet, has_headings: bool) -> float:
    """Return about how wide a table is in LaTeX, and rather too much than too little."""
    rows = [_stack_headers(sheet, has_headings), *(_stack_row(row, has_headings) for row in sheet.rows)]
    width_pt = LETTER_PT * max(len(row.letters) for row in sheet.rows)
    for column in zip(*rows, strict=True):
        letters = 0.0
        for text in chain.from_iterable(column):
            num_narrow = len(re.findall(r"[ .,\[\]()ilt]", text))
            letters = max(letters, len(text) - 0.5 * num_narrow)
        width_pt += GAP_PT + LETTER_PT * letters
    return width_pt


def _escape_markdown(words: str) -> str:
    return re.sub(r"[\\`*_\[\]<>|&#~$!@:]", _escape_punctuation, " ".join(words.split()))


def _escape_punctuation(match: re.Match) -> str:
    """Escape a character of Markdown. An underscore within a word and a colon before a space mean nothing."""
    before = match.string[match.start() - 1 : match.start()]
    after = match.string[match.end() : match.end() + 1]
    is_within_word = before.isalnum() and after.isalnum()
    is_harmless = (match[0] == "_" and is_within_word) or (match[0] == ":" and after == " ")
    return match[0] if is_harmless else f"\\{match[0]}"


def _escape_latex(words: str) -> str:
    """Return text that pdflatex sets as it is. A character that its default font lacks becomes its code point."""
    parts = []
    for letter in unicodedata.normalize("NFC", " ".join(words.split())):
        base, *accents = list(unicodedata.normalize("NFD", letter))
        is_european = base.isascii() and letter < "\u0180"  # Unicode's block Latin Extended-A ends there
        has_known_accent = is_european and len(accents) == 1 and accents[0] in _ACCENTS
        if letter in _LATEX:
            parts.append(_LATEX[letter])
        elif letter in _GREEK:
            parts.append(f"$\\{unicodedata.name(letter).split()[-1].lower()}$")
        elif (letter.isascii() and letter.isprintable()) or has_known_accent:
            parts.append(letter)
        else:
            parts.append(f"U+{ord(letter):04X}")
    return re.sub(r"-(?=-)|'(?=')", r"\g<0>{}", "".join(parts))  # LaTeX would set -- as a dash, and '' as a quote
