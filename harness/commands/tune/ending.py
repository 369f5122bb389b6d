"""Prints the end of a tuning, with the ranking and the conclusion of a sweep. Its report has the rest."""

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from harness.commands.tune import lines
from harness.commands.tune.answer import MeasuredRow, TunedRows, describe_repeating_call, rank_winners, why_not
from harness.commands.tune.study import grouped
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import RankingTable
from harness.compare.text.brief import count_further_doubts, show_conclusion, show_ranking
from harness.compare.text.caveats import list_doubts
from harness.compare.text.deciding import LABEL, describe_open_duels
from harness.compare.text.doubts import FEW_SEEDS, MISSED_TARGET, Doubt
from harness.compare.verdict.contests import KINDS
from harness.compare.verdict.more_seeds import count_needed_seeds
from harness.compare.verdict.recommendations import find_main_recommendation, list_recommendations
from harness.settings.folders import shown
from harness.terminal.calls import choose_wording, is_python_caller
from harness.terminal.commands import typed
from harness.terminal.console import Terminal

ABOVE_RANKING = ("target", "baseline")  # the labels of `lines.sentences` without which the ranking cannot be read


def print_ending(console: Terminal, contests: Sequence[TunedRows], folder: Path | None) -> None:
    """Print the rankings, the conclusion and the winner's command. `folder` is None if no files are kept."""
    ranked = []
    for of_problem in grouped(contests, lambda contest: contest.rows[0].winner.row.contest[:2]):  # with both clocks
        table = rank_winners(of_problem)
        if table:
            ranked.append(replace(table, problem=lines.name_problem(of_problem[0])))
            show_ranking(ranked[-1], console, list_tuning_notes(of_problem))
    doubts = list_tuning_doubts(contests, ranked, folder)
    show_conclusion(ranked, doubts, console)
    winner = _find_advised_row(contests[0])
    if winner.summaries and len(ranked) == 1:  # the report has the commands for several problems
        command = describe_repeating_call(winner.winner) if is_python_caller() else contests[0].entry(winner)["command"]
        console.say(f"to repeat   {command}")
    if folder is not None and len(doubts) > 1:
        console.say(f"details     {count_further_doubts(doubts)}see the report")


def _find_advised_row(contest: TunedRows) -> MeasuredRow:
    """Return the row that the conclusion recommends, or else the fastest one."""
    main = find_main_recommendation(contest.table, contest.setup.hardware.kind) if contest.table else None
    for row in contest.rows:
        if main is not None and main.advised is not None and row.line is main.advised:
            return row
    return contest.rows[0]


def list_tuning_doubts(
    contests: Sequence[TunedRows], ranked: Sequence[RankingTable], folder: Path | None
) -> list[Doubt]:
    """Return the ranked doubts about some contests, given the tables of their runs."""
    num_seeds = max(len(contest.rows[0].winner.runs) for contest in contests)
    doubts = [*_doubt_missing_rows(contests), *_doubt_seeds(ranked, num_seeds, folder)]
    doubts += [doubt for doubt in list_doubts(ranked) if doubt.label != LABEL]  # `LABEL` has a sweep's commands
    return sorted(doubts, key=lambda doubt: doubt.rank)


def list_tuning_notes(contests: Sequence[TunedRows]) -> list[tuple[str, str]]:
    """Return the labelled sentences that stand above the ranking of one problem."""
    notes = []
    for contest in contests:
        notes += [(label, text) for label, text in lines.sentences(contest, []) if label in ABOVE_RANKING]
    return list(dict.fromkeys(notes))


def _doubt_missing_rows(contests: Sequence[TunedRows]) -> Iterator[Doubt]:
    for contest in contests:
        for row in contest.rows:
            if not row.summaries:
                yield Doubt(MISSED_TARGET, "no result", f"{row.winner.row} has no result, since {why_not(row)}")


def _doubt_seeds(ranked: Sequence[RankingTable], num_seeds: int, folder: Path | None) -> Iterator[Doubt]:
    """Yield a doubt with the command that adds about as many seeds as the undecided contests need, if there are any."""
    contests = []
    for table in ranked:
        for kind in KINDS:
            contests += [choice.contest for choice in list_recommendations(table, kind) if choice.contest.key == TARGET]
    needed = count_needed_seeds(contests)
    if needed <= num_seeds:
        return
    neediest = max(contests, key=lambda contest: contest.result.seeds_needed)
    sentence = describe_open_duels([neediest])
    resume = [] if folder is None else [f"resume={shown(folder)}"]
    if folder is None and not is_python_caller():
        yield Doubt(FEW_SEEDS, LABEL, sentence, f"repeat the command with --seeds {needed}")
        return
    command = f"{typed('tune')} {shlex.join(resume)} --seeds {needed}"
    command = choose_wording(command, "tune", resume, f"seeds={needed}")
    yield Doubt(FEW_SEEDS, LABEL, sentence, f"run about {needed} seeds in all", command)
