"""The tables of a comparison for pandas and as files: runs, evaluations, winners, and a table for a paper."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

lazy import pandas as pd

from harness.compare.grouping.cells import Cell
from harness.compare.ranking.rows import RankingTable, tables
from harness.compare.reading.frames import CLOCK, make_frame, tabulate_evaluations, tabulate_runs
from harness.compare.reading.run import ComparedRun
from harness.compare.reports.paper import write_latex, write_markdown
from harness.compare.reports.records import Record, write_rows
from harness.compare.verdict.contests import KINDS, Contest, hold_contests
from harness.compare.verdict.judge import WON
from harness.compare.verdict.more_seeds import plan_more_seeds
from harness.environment.whole_files import replace_whole

METHOD_COLUMNS = ("winner", "leader", "runner_up", "tied", "stopped_early", "won_by")


def list_ranked_runs(ranked: Sequence[RankingTable]) -> list[ComparedRun]:
    """Return the runs that count in some tables, with the speedups that these show, in the order of the rows."""
    run_by_folder = {run.directory: run for table in ranked for run in table.runs}
    return list(run_by_folder.values())


def tabulate_winners(ranked: Sequence[RankingTable]) -> pd.DataFrame:
    """Return a row for each condition under which methods compete.

    The columns are the problem, the clock and the factors of the condition, and these:

        decided_by                    the ranked time, or the throughput if no run has held the target
        outcome                       won, tied or undecided, with the sequential baseline as a competitor
        won_by                        the method that has won, or "sequential baseline"
        seeds_needed, seeds_command   about how many seeds in all would decide, and the command that adds them

    The other columns leave the baseline out:

        winner                        the method that beats all others; empty for a tie or an undecided contest
        leader, runner_up             the fastest method, and the fastest one that is no variant of the winner
        lead, lead_low, lead_high     the runner-up's time / the leader's, and the ends of its interval
        tied, stopped_early           the methods that the leader does not beat, separated by "; "

    Methods are spelt as in the ranking's column `algorithm`, such as `linear_scaling=True`. Each column of methods has
    a copy such as `winner_as_typed`, with the spelling of a command: `linear_scaling=true`.
    """
    rows = []
    for table in ranked:
        for kind in KINDS:
            for contest in hold_contests(table, kind):
                if len(contest.lines) > 1:
                    condition = {"problem": table.problem, CLOCK: kind, **contest.condition}
                    rows.append(condition | _describe_contest(contest))
    return make_frame(rows)


def write_tables(runs: Sequence[ComparedRun], folder: Path, metrics: Sequence[str] = ()) -> None:
    """Write runs.csv, evaluations.csv, winners.csv, table.tex and table.md into a folder: all of them, or none."""
    ranked = tables(runs, metrics)
    counted = list_ranked_runs(ranked)
    folder.mkdir(parents=True, exist_ok=True)
    with ExitStack() as files:

        def begin_file(name: str) -> Path:
            return files.enter_context(replace_whole(folder / name))

        write_rows(list_rows(tabulate_runs(counted)), begin_file("runs.csv"))
        write_rows(list_rows(tabulate_evaluations(counted)), begin_file("evaluations.csv"))
        write_rows(list_rows(tabulate_winners(ranked)), begin_file("winners.csv"))
        begin_file("table.tex").write_text(write_latex(ranked), encoding="utf-8")
        begin_file("table.md").write_text(write_markdown(ranked), encoding="utf-8")


def list_rows(frame: pd.DataFrame) -> list[Record]:
    """Return the rows of a table as dictionaries, with None for missing values."""
    rows = frame.astype(object).where(frame.notna(), None).to_numpy().tolist()
    return [dict(zip(frame.columns, row, strict=True)) for row in rows]


def _describe_contest(contest: Contest) -> Record:
    record = _describe_result(contest, contest.design.name_method_in_files)
    record["seeds_needed"] = contest.result.seeds_needed or None
    record["seeds_command"] = plan_more_seeds([contest]).command or None
    typed = _describe_result(contest, contest.design.name_method)
    for column in METHOD_COLUMNS:
        record[f"{column}_as_typed"] = typed[column]
    return record


def _describe_result(contest: Contest, name_method: Callable[[Cell], str]) -> Record:
    record: Record = {"decided_by": contest.key, "winner": contest.winner or None}
    if contest.winner and not contest.tied:  # otherwise the winner is a whole algorithm
        record["winner"] = name_method(contest.finishers[0].cell)
    record["leader"] = name_method(contest.leader.cell) if contest.leader else None
    record["runner_up"] = name_method(contest.runner_up.cell) if contest.runner_up else None
    record |= dict.fromkeys(("lead", "lead_low", "lead_high"))
    if contest.verdict:
        lead = contest.verdict.lead
        record["lead"] = lead.value
        if lead.is_known:
            record |= {"lead_low": lead.low, "lead_high": lead.high}
    record["tied"] = "; ".join(name_method(line.cell) for line in contest.tied)
    record["stopped_early"] = "; ".join(name_method(race.line.cell) for race in contest.races)
    result = contest.result
    record["outcome"] = result.outcome or None
    record["won_by"] = None
    if result.outcome == WON:
        record["won_by"] = "sequential baseline" if result.is_led_by_baseline else record["winner"]
    return record
