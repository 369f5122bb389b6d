"""Finds the doubts about contests that are still open, each with the runs that would decide it."""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from math import ceil, sqrt
from pathlib import Path
from statistics import fmean

from harness.compare.ranking.best_baseline import TUNED
from harness.compare.ranking.lines import TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.run import ComparedRun
from harness.compare.text.conclusion import list_names
from harness.compare.text.doubts import FEW_SEEDS, MINOR, MISSED_TARGET, POOR_WINNER, Doubt
from harness.compare.text.sentences import (
    ONE_WORKER,
    describe_longer_run,
    describe_wait,
    doubt_predictions,
)
from harness.compare.verdict.contests import KINDS, Contest
from harness.compare.verdict.duels import THROUGHPUT, is_baseline_gone, judge_stopped_baseline
from harness.compare.verdict.more_seeds import count_needed_seeds, plan_more_seeds
from harness.compare.verdict.recommendations import find_main_recommendation, list_recommendations
from harness.compare.verdict.repeating import list_target_overrides, repeat_sweep
from harness.compare.verdict.undecided import Undecided, can_end_early, lift_limits
from harness.environment.sizes import MOST_SEEDS
from harness.records.trend import Trend
from harness.settings.folders import shown
from harness.target import LOSS
from harness.terminal.calls import choose_wording
from harness.terminal.commands import typed

LABEL = "to decide"
COMMANDS = 3  # the most commands for longer runs per clock; the notes below the tables list the others
FAR_ABOVE = 1.5  # a final loss is far above another from this factor on
NEGLIGIBLE = 0.01  # losses below this fraction of the target are all equally good
_BUDGET_OVERRIDE = re.compile(r"\b(?:budget|problem|target)\.\w+=[^\s,;]+")  # advice is stored only as text


def list_open_questions(ranked: Sequence[RankingTable]) -> Iterator[Doubt]:
    """Yield the doubts about the contests of some tables. One command adds the seeds for all of them."""
    contests = []
    for table in ranked:
        for kind in KINDS:
            of_clock = [recommendation.contest for recommendation in list_recommendations(table, kind)]
            yield from _doubt_final_loss(table, kind)
            yield from _doubt_missed_target(of_clock)
            for contest, race in list_urgent_races(table, kind):
                stopped = f"{name_row(contest, race.line)} stopped too early to be ranked"
                yield Doubt(MISSED_TARGET, LABEL, stopped, *describe_longer_run(race))
            # If no cell has held the target, a contest's `key` is the throughput. No runs are suggested for that.
            contests += [contest for contest in of_clock if contest.key == table.key]
    yield from _doubt_baseline(contests)
    yield from _doubt_seeds(contests)
    yield from _doubt_predictions(contests)


def list_urgent_races(table: RankingTable, kind: str) -> list[tuple[Contest, Undecided]]:
    """Return the first cells that stopped too early and could change a recommendation, with their contests."""
    races = {}
    for recommendation in list_recommendations(table, kind):
        for race in recommendation.contest.races:
            races[id(race.line.cell)] = recommendation.contest, race
    return list(races.values())[:COMMANDS]


def name_row(contest: Contest, line: RankedLine | None) -> str:
    """Return a competitor's method, with its workers if the contest has several numbers. None is the baseline."""
    if line is None:
        return ONE_WORKER
    name = contest.design.name_method(line.cell)
    if len({other.cell.num_workers for other in contest.lines}) == 1:
        return name
    return f"{name} on {contest.design.name_value('hardware.num_workers', line.cell.num_workers)}"


def describe_open_duels(contests: Sequence[Contest]) -> str:
    """Return whom the seeds do not separate, in the last of some contests that needs more of them."""
    contest = next(contest for contest in reversed(contests) if contest.result.seeds_needed)
    duels = [duel for duel in contest.result.open_duels if duel.verdict and duel.verdict.seeds_needed]
    runs = "one seed" if all(duel.verdict and duel.verdict.has_one_seed for duel in duels) else "these seeds"
    rivals = list_names([name_row(contest, duel.rival) for duel in duels])
    place = f" at {contest.design.name_condition(contest.condition)}" if contest.condition else ""
    return f"{runs} cannot separate {name_row(contest, contest.result.first)} from {rivals}{place}"


def _doubt_seeds(contests: Sequence[Contest]) -> Iterator[Doubt]:
    num_seeds = count_needed_seeds(contests)
    if not num_seeds:
        return
    command, wait_s, settings = plan_more_seeds(contests)
    about = "at least" if num_seeds == MOST_SEEDS else "about"  # the estimate is capped at this number
    fix = f"run {about} {num_seeds} seeds in all{describe_wait(wait_s)}"
    if contests[0].lines[0].cell.first_run.is_retargeted:  # the comparison uses another target than the runs had
        fix += ", and then name this target again"
    real_first = sorted(contests, key=lambda contest: contest.lines[0].cell.kind == "real")
    command = command and choose_wording(command, "sweep", settings)  # a caller in Python gets a call of `sweep`
    yield Doubt(FEW_SEEDS, LABEL, describe_open_duels(real_first), fix, command)


def _doubt_final_loss(table: RankingTable, kind: str) -> Iterator[Doubt]:
    """Yield a doubt if the winner ends with a much higher training loss than a rival."""
    main = find_main_recommendation(table, kind)
    if main is None or main.contest.key != TARGET or not table.target.is_on_training_loss:
        return
    winner = main.lines[0]
    final_loss = _read_final_loss(winner)
    rivals = []
    for line in main.contest.lines:
        if _read_final_loss(line) and not line.is_invalid and _count_epochs(line) < FAR_ABOVE * _count_epochs(winner):
            rivals.append(line)  # a much longer training may end lower for that reason alone
    if not final_loss or not rivals:
        return
    best = min(rivals, key=_read_final_loss)
    lowest = _read_final_loss(best)
    if lowest < 0 or final_loss < FAR_ABOVE * lowest:
        return
    level = float(f"{sqrt(lowest * final_loss):.3g}")
    assert table.target.level is not None
    if not NEGLIGIBLE * table.target.level < level < table.target.level:  # the new target must be harder, and matter
        return
    names = name_row(main.contest, winner), name_row(main.contest, best)
    sentence = f"{names[0]} ends with a loss of {final_loss:.3g}, and {names[1]} with {lowest:.3g}"
    folder = os.path.commonpath([run.directory.absolute() for run in table.runs])
    command = f"{typed('compare')} {shlex.quote(shown(Path(folder)))} --target {level:g}"
    command = choose_wording(command, "compare", keywords=f"target={level:g}")
    yield Doubt(POOR_WINNER, "final loss", sentence, "compare them at a harder target", command)


def _read_final_loss(line: RankedLine) -> float:
    """Return the mean training loss with which a cell's runs used up their budget; 0 if one has none."""
    losses = line.cell.values(LOSS)
    ends_at_target = any(run.config.get("budget", {}).get("until_target") for run in line.cell.runs)
    return 0.0 if ends_at_target or len(losses) < len(line.cell.runs) else fmean(losses)


def _count_epochs(line: RankedLine) -> float:
    return max(line.cell.values("progress/epoch"), default=0.0)


def _doubt_missed_target(contests: Sequence[Contest]) -> Iterator[Doubt]:
    """Yield the advice of the run that came closest, if no cell of a clock has held the target."""
    if not contests or contests[0].key != THROUGHPUT:
        return
    contest = min(contests, key=lambda contest: contest.lines[0].rank)
    for run in contest.lines[0].cell.runs:
        if advice := run.summary.get("target/advice"):
            sentence, _, fix = advice.partition(": ")
            sentence = f"with {name_row(contest, contest.lines[0])}, {sentence}"
            overrides = _BUDGET_OVERRIDE.findall(fix)
            command = repeat_sweep(_list_runs(contests), overrides) if "budget.epochs=" in fix else ""
            yield Doubt(MISSED_TARGET, "missed", sentence, "train for longer" if command else fix, command)
            return


def _doubt_predictions(contests: Sequence[Contest]) -> Iterator[Doubt]:
    for contest in contests:
        for rival in contest.finishers[1:]:  # the first finisher is the leader
            verdict = contest.judge_against(rival)
            if verdict.wins and doubt_predictions(contest.finishers[0], rival, verdict.lead.value):
                yield Doubt(MINOR, "predicted", "some of these leads may lie within the error of the predictions")
                return


def _doubt_baseline(contests: Sequence[Contest]) -> Iterator[Doubt]:
    """Yield a doubt if a contest is open because its sequential baseline stopped too early or is gone."""
    for contest in contests:
        # In a duel, no `rival` means the baseline, and no `verdict` means that it has no time, but has not lost.
        if any(duel.rival is None and duel.verdict is None for duel in contest.result.duels):
            runs = _list_runs(contests)
            sentence, fix, overrides = _advise_on_baseline(contest.finishers[0], runs)
            command = repeat_sweep(runs, overrides) if overrides else ""
            yield Doubt(MISSED_TARGET, LABEL, sentence, fix, command)
            return


def _advise_on_baseline(leader: RankedLine, runs: Sequence[ComparedRun]) -> tuple[str, str, list[str]]:
    """Return why a leader's baseline has no time to the target, what would give it one, and overrides for all runs."""
    if is_baseline_gone(leader):
        fix = "compare these runs where they were made, or copy their whole runs_dir"
        return "the baseline's curve is missing", fix, []
    trend = judge_stopped_baseline(leader)
    metric = leader.cell.first_run.target.metric
    if trend == Trend.PROMISING:
        run = leader.cell.first_run
        if all(map(can_end_early, runs)):
            overrides = [*lift_limits(run), "budget.until_target=true"]
        else:
            overrides = [*lift_limits(run, kept=["epochs"]), f"budget.epochs={ceil(2 * _count_epochs(leader))}"]
        fix = f"repeat the runs with a larger budget, such as {' '.join(overrides)}"
        overrides += list_target_overrides(run)
        return "the baseline stopped before the leader reached the target, so it has not lost", fix, overrides
    fix = "repeat the runs with baseline=tuned, for a better learning rate"
    overrides = ["baseline=tuned"]
    if any(leader.cell.values(TUNED)):  # the baseline is tuned already
        fix = "choose an easier target with twinclock compare --target"
        overrides = []
    if trend == Trend.SLOW:
        sentence = f"the baseline's {metric} fell too slowly to say when it meets the target"
        return sentence, fix if overrides else f"{fix}, or raise the budget", overrides
    return f"the baseline's {metric} did not improve steadily in the second half of its run", fix, overrides


def _list_runs(contests: Sequence[Contest]) -> list[ComparedRun]:
    runs: list[ComparedRun] = []
    for contest in contests:
        for line in contest.lines:
            runs += line.cell.runs
    return runs
