"""Prints the short form of a comparison, with which a sweep ends. `table.py` prints the whole one."""

from collections.abc import Iterator, Sequence

from rich.console import Console

from harness.compare.ranking.rows import Table, tables
from harness.compare.reading.run import Run
from harness.compare.reading.runs import Skipped
from harness.compare.text.answer import describe_versions, summarize
from harness.compare.text.caveats import explain_marks
from harness.compare.text.conclusion import conclude_family
from harness.compare.text.deciding import list_deciding_steps
from harness.compare.text.placements import describe_placements
from harness.compare.text.run_caveats import describe_run_caveats
from harness.compare.text.simulator import list_true_twins
from harness.compare.text.table import drop_spare_columns, parts, print_heading, show_labelled, show_omissions, title
from harness.terminal.speedup import FAIR

UNTUNED = "it is not tuned, so the speedups may be too large"
FEW_TWINS = 4  # a ranking with more pairs of twins has one line for each pair
WIDTH = 120  # the width in characters, if the output is not a terminal


def show_briefly(runs: Sequence[Run], skipped: Sequence[Skipped], console: Console) -> None:
    """Print each ranking with its conclusion, then every caveat once, and what would decide the open contests."""
    original_width = console.width
    console.width = original_width if console.is_terminal else WIDTH
    ranked = tables(runs)
    family = ranked[0].family  # one table with the rows of all that differ only in a problem's setting or the target
    is_one_family = family is not None and len(family.rows) == len(family.all_rows)  # it has every row of every table
    across_tables = conclude_family(ranked[0]) if is_one_family else ""
    for table in ranked:
        heading, grid = next(parts(table, joins_twins=_has_many_twins(table)))  # the first part is the ranking
        print_heading(console, heading)
        drop_spare_columns(grid, console)
        console.print(grid)
        if not across_tables:
            print_heading(console, title(table))
            show_labelled(summarize(table), console)
    if across_tables:  # the family's conclusion replaces those of the single tables
        print_heading(console, "\n".join(map(title, ranked)))
        show_labelled([("conclusion", across_tables)], console)
    show_labelled(dict.fromkeys(_list_caveats(ranked)), console)
    show_omissions(runs, skipped, console)
    console.width = original_width


def _has_many_twins(table: Table) -> bool:
    """Return whether a long table has nothing but the runs of one real machine, each with its simulated twin."""
    num_machines = len({line.cell.hardware for line in table.lines})  # the real machine and its model make 2
    all_have_twins = len(list_true_twins(table)) == len(table.rows)
    no_cell_is_shared = len(table.lines) == 2 * len(table.rows)  # `lines` has each cell only once
    return len(table.rows) > FEW_TWINS and num_machines == 2 and all_have_twins and no_cell_is_shared


def _list_caveats(ranked: Sequence[Table]) -> Iterator[tuple[str, str]]:
    """Yield the labelled caveats of all tables, with repeats, the first step that decides a contest, and a tuning."""
    tunings = []
    for label, sentence in describe_run_caveats([line for table in ranked for line in table.lines]):
        if FAIR in sentence:
            tunings.append((label, sentence))
        else:
            yield label, sentence
    for table in ranked:
        yield from describe_versions(table)
        yield from describe_placements(table)
        yield from explain_marks(table)
        if not all(baseline.is_tuned or baseline.is_from_recipe for baseline in table.baselines):
            yield "baseline", UNTUNED if tunings else f"{UNTUNED}: baseline=tuned tunes it"
    steps = list(list_deciding_steps(ranked))
    if steps:
        yield "to decide", steps[0] if len(steps) == 1 else f"as the first of the steps in the details, {steps[0]}"
    yield from tunings
