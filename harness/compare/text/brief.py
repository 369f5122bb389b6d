"""Prints how a sweep and a tuning end: the ranking, the conclusion and the first doubt. `table.py` prints everything.

Below the ranking are at most 12 lines and 100 words, apart from commands and paths. The caller adds up to six short
lines on its files. If the rest would be too long, whole sentences are left out.
"""

from collections.abc import Sequence

from rich.console import Console
from rich.text import Text

from harness.compare.ranking.rows import RankingTable
from harness.compare.text.answer import summarize
from harness.compare.text.caveats import list_notes
from harness.compare.text.conclusion import list_sentences, make_sentence
from harness.compare.text.doubts import Doubt
from harness.compare.text.sentences import counted
from harness.compare.text.simulator import list_true_twins
from harness.compare.text.table import drop_spare_columns, measure_width, parts, print_heading, show_labelled, title

FEW_TWINS = 4  # a ranking with more pairs of twins has one line for each pair
WIDTH = 120  # the width in characters, if the output is not a terminal
LABEL_WIDTH = 12
MOST_SENTENCES = 4  # of the conclusion
MOST_WORDS = 78  # of the conclusion and the doubt
NO_RESULT = "No row has a result."  # the conclusion of a tuning that has no table
LEFT_OUT_FIRST = ("order", "losers", "equals", "simulated", "workers", "settings", "error")  # topics of `conclusion.py`


def show_ranking(table: RankingTable, console: Console, notes: Sequence[tuple[str, str]] = ()) -> None:
    """Print a table's title, the labelled `notes` and its own, and its ranking."""
    original_width = console.width
    console.width = original_width if console.is_terminal else WIDTH
    _, grid = next(parts(table, joins_twins=_has_many_twins(table)))  # the first part is the ranking
    print_heading(console, f"ranking of {title(table)}")
    show_labelled([*notes, *list_notes(table)], console)
    drop_spare_columns(grid, console)
    if not console.is_terminal:  # a file has room for long names
        console.width = max(WIDTH, measure_width(grid))
    console.print(grid)
    console.width = original_width


def show_conclusion(ranked: Sequence[RankingTable], doubts: Sequence[Doubt], console: Console) -> None:
    """Print the conclusion of some tables, and the first of their ranked doubts with what to do about it."""
    lines = _word_doubt(doubts[0]) if doubts else {}
    room = MOST_WORDS - (_count_words(doubts[0].sentence, doubts[0].fix) if doubts else 0)
    # A family joins the tables that differ only in a setting of the problem, or in the target.
    family = ranked[0].family if ranked else None
    if family is not None and len(family.rows) == len(family.all_rows):
        ranked = [family]
    sentences = _conclude_table(ranked[0], room) if len(ranked) == 1 else _conclude_tables(ranked, room)
    console.print()
    for label, text in {"conclusion": "\n".join(sentences), **lines}.items():
        if text:
            indented = text.replace("\n", "\n" + " " * LABEL_WIDTH)
            console.print(Text.assemble((f"{label:<{LABEL_WIDTH}}", "bold"), indented), soft_wrap=True)


def count_further_doubts(doubts: Sequence[Doubt]) -> str:
    """Return words such as "2 more doubts: ", for the line that says where they are; "" if there are none."""
    num_further = len(doubts) - 1
    if num_further < 1:
        return ""
    return f"{num_further} more doubt{'' if num_further == 1 else 's'}: "


def _conclude_table(table: RankingTable, room: int) -> list[str]:
    """Return the most important sentences on one table that fit into `room` words. The first one always stays."""
    sentences = _list_sentences(table)
    for topic in [*LEFT_OUT_FIRST, *reversed(list(sentences)[1:])]:
        if not _is_brief(list(sentences.values()), room):
            sentences.pop(topic, None)
    return list(sentences.values())


def _conclude_tables(ranked: Sequence[RankingTable], room: int) -> list[str]:
    """Return the first sentence of as many tables as fit into `room` words, and then how many tables are left."""
    problems = [table.problem for table in ranked]
    firsts = []
    for table in ranked:
        name = table.problem
        if problems.count(name) > 1 and table.target.level is not None:
            name += f" until {table.target}"
        for text in list(_list_sentences(table).values())[:1]:
            firsts.append(f"{name}: {text}")
    sentences = firsts or [NO_RESULT]
    for count in reversed(range(1, len(firsts))):
        if not _is_brief(sentences, room):
            rest = counted(len(firsts) - count, "more table")
            sentences = [*firsts[:count], f"There is no room here for the conclusions of {rest}."]
    return sentences


def _list_sentences(table: RankingTable) -> dict[str, str]:
    # Scripts, primitives and tables without any result have no conclusion, but lines on their fastest rows.
    return list_sentences(table) or {label: make_sentence(text) for label, text in summarize(table)}


def _is_brief(sentences: Sequence[str], room: int) -> bool:
    return len(sentences) <= MOST_SENTENCES and _count_words(*sentences) <= room


def _word_doubt(doubt: Doubt) -> dict[str, str]:
    """Return the texts of the lines `doubt` and `next`. A command has its line to itself, so that it can be pasted."""
    sentence = make_sentence(doubt.sentence)
    if doubt.command:
        return {"doubt": f"{sentence} {doubt.fix[0].upper()}{doubt.fix[1:]}:", "next": doubt.command}
    return {"doubt": sentence, "next": doubt.fix}


def _count_words(*texts: str) -> int:
    return sum(len(text.split()) for text in texts)


def _has_many_twins(table: RankingTable) -> bool:
    """Return whether a long table has nothing but the runs of one real machine, each with its simulated twin."""
    num_machines = len({line.cell.hardware for line in table.lines})  # the real machine and its model make 2
    all_have_twins = len(list_true_twins(table)) == len(table.rows)
    no_cell_is_shared = len(table.lines) == 2 * len(table.rows)  # `lines` has each cell only once
    return len(table.rows) > FEW_TWINS and num_machines == 2 and all_have_twins and no_cell_is_shared
