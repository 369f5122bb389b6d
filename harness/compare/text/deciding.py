"""Says which runs would decide the open contests of a comparison, and about how long they take."""

from collections.abc import Iterator, Sequence

from harness.compare.ranking.best_baseline import TUNED
from harness.compare.ranking.lines import Line
from harness.compare.ranking.rows import Table
from harness.compare.text.sentences import deciding_sentence, describe_wait
from harness.compare.verdict.contests import KINDS, Contest, list_races, list_reported_contests
from harness.compare.verdict.duels import is_baseline_gone, judge_stopped_baseline
from harness.compare.verdict.more_seeds import count_needed_seeds, plan_more_seeds
from harness.environment.sizes import MOST_SEEDS
from harness.records.trend import Trend
from harness.terminal.calls import choose_wording

COMMANDS = 3  # the most commands for longer runs per clock; the notes below the tables list the others


def list_deciding_steps(ranked: Sequence[Table]) -> Iterator[str]:
    """Yield what would decide the contests of some tables: first longer runs, and then seeds for both clocks."""
    contests = []
    for table in ranked:
        for kind in KINDS:
            stopped_early = list_races(table, kind)  # the cells that need a longer run
            yield from map(deciding_sentence, stopped_early[:COMMANDS])
            # If no cell has held the target, a contest's `key` is the throughput. No runs are suggested for that.
            contests += [contest for contest in list_reported_contests(table, kind) if contest.key == table.key]
    yield from filter(None, [_ask_for_better_baseline(contests), _ask_for_seeds(contests)])


def _ask_for_seeds(contests: Sequence[Contest]) -> str:
    """Return a sentence on how many seeds the undecided contests need, with the command; "" if none needs any."""
    num_seeds = count_needed_seeds(contests)
    if not num_seeds:
        return ""
    verdicts = []  # of the duels that keep a leader from winning
    for contest in contests:
        verdicts += [duel.verdict for duel in contest.result.open_duels if duel.verdict]
    if all(verdict.has_one_seed for verdict in verdicts if verdict.seeds_needed):
        sentence = f"one seed does not decide this, so run {num_seeds}"
    elif num_seeds == MOST_SEEDS:  # the estimate is capped at this number
        sentence = f"at least {num_seeds} seeds in all are needed"
    else:
        sentence = f"about {num_seeds} seeds in all are needed"
    command, wait_s, settings = plan_more_seeds(contests)
    if command:
        command = choose_wording(command, "sweep", settings)  # a caller in Python gets a call of `sweep` instead
    sentence += describe_wait(wait_s)
    if contests[0].lines[0].cell.first_run.is_retargeted:  # the comparison uses another target than the runs had
        sentence += ", and then name this target again"
    return f"{sentence}: {command}" if command else sentence


def _ask_for_better_baseline(contests: Sequence[Contest]) -> str:
    """Return advice if a contest is open because its sequential baseline stopped too early or is gone; else ""."""
    for contest in contests:
        # In a duel, no `rival` means the baseline, and no `verdict` means that it has no time, but has not lost.
        if any(duel.rival is None and duel.verdict is None for duel in contest.result.duels):
            return _advise_on_baseline(contest.finishers[0])
    return ""


def _advise_on_baseline(leader: Line) -> str:
    """Return why the baseline of a leader has no time to the target, and what would give it one."""
    if is_baseline_gone(leader):
        return "the baseline's curve is missing: compare these runs where they were made, or copy their whole runs_dir"
    trend = judge_stopped_baseline(leader)
    if trend == Trend.PROMISING:
        fix = "repeat the runs with a larger budget, such as budget.epochs=null budget.until_target=true"
        return f"the baseline stopped before the leader reached the target, so it has not lost: {fix}"
    target = leader.cell.first_run.target
    fix = "repeat the runs with baseline=tuned, for a better learning rate"
    if any(leader.cell.values(TUNED)):  # the baseline is tuned already
        fix = "choose an easier target with twinclock compare --target"
    if trend == Trend.SLOW:
        slow = f"the baseline's {target.metric} fell too slowly to say when it meets the target"
        return f"{slow}: {fix}, or raise the budget"
    return f"the baseline's {target.metric} did not improve steadily in the second half of its run: {fix}"
