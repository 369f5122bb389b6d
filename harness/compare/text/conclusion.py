"""The conclusion of a study: what to use, and why. Each sentence states verdicts of the judge.

| topic | what its sentence says |
|---|---|
| choice | the algorithm, its workers, its optimizer and its speedup, or that nothing beats one worker |
| equals | that it is not clearly slower than the fastest row, or which others are not clearly slower |
| workers | where more workers stop paying, and whether throughput or statistical efficiency is the reason |
| settings | where the winner changes over the other swept settings, such as the bandwidth |
| losers | which methods lose to one worker |
| blown up | which methods have blown up or diverged |
| simulated | the choice among the simulated runs, if some of them have no real twin |
| order, error | whether the twins have the order of the real runs, and how far off they are |

With both clocks, the first six are about the real runs. `verdict/recommendations.py` decides what to use.
"""

import math
import re
from collections.abc import Sequence
from functools import partial

from harness.compare.grouping.design import Design, count_workers
from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking.lines import EPOCH, STEP, TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.options import name_optimizer
from harness.compare.reading.settings import WORKERS
from harness.compare.text.columns import format_factor, list_factors
from harness.compare.text.given_settings import AT_YOUR_RATE, name_baseline
from harness.compare.text.regions import describe_condition, describe_region, list_varied_settings
from harness.compare.text.sentences import (
    ONE_WORKER,
    describe_rate,
    describe_ratios,
    describe_time,
    describe_unranked_baseline,
    join_clauses,
    join_words,
    name_marks,
)
from harness.compare.text.simulator import describe_order, describe_typical_error, list_true_twins
from harness.compare.verdict.contests import KINDS, Contest
from harness.compare.verdict.duels import THROUGHPUT, is_baseline_unranked, judge_speedup
from harness.compare.verdict.judge import LOST, TIED, UNDECIDED, WON
from harness.compare.verdict.recommendations import Recommendation, find_main_recommendation, list_recommendations
from harness.terminal.caveats import SPEEDUP, TIME
from harness.terminal.speedup import has_users_rate
from harness.terminal.summary import written

LONGEST_LIST = 80  # a list of names with more characters is cut short
MOST_WINNERS = 4  # the most winners that a sentence names, each with the settings at which it wins
EPOCHS = "stat/epochs_to_target"
LESS_TAUGHT = "each sample teaches less"  # a lower statistical efficiency, in plain words
# A clause that begins with one of these words gets a capital. Any other begins with a name, such as an algorithm's.
_FIRST_WORDS = re.compile("(a run|another|in|it|more|no|nothing|on|one|runs|some|the|these|with|workers) ")


def conclude(table: RankingTable) -> str:
    """Return the conclusion, with a line for each sentence; "" if the table has none."""
    return "\n".join(list_sentences(table).values())


def conclude_family(table: RankingTable) -> str:
    """Return the conclusion across the tables of a sweep over a setting of the problem; "" if there is none."""
    return conclude(table.family) if table.family else ""


def list_sentences(table: RankingTable) -> dict[str, str]:
    """Return the sentences of the conclusion by their topics. Scripts and primitives have none."""
    kind, *other_kinds = [kind for kind in KINDS if table.on(kind)]
    clauses = _conclude_clock(table, kind)
    if clauses and other_kinds:
        if len(list_true_twins(table)) < len(table.on("simulated")):
            clauses["simulated"] = _conclude_clock(table, "simulated").get("choice", "")
        else:
            clauses["order"] = describe_order(table)
        clauses["error"] = describe_typical_error(table)
    return {topic: make_sentence(clause) for topic, clause in clauses.items() if clause}


def make_sentence(clause: str) -> str:
    """Return a clause with its capital and its full stop. The name of an algorithm or a setting keeps its small letter.

    >>> make_sentence("one worker wins"), make_sentence("gossip wins")
    ('One worker wins.', 'gossip wins.')
    """
    initial = clause[0].upper() if _FIRST_WORDS.match(clause) else clause[0]
    return f"{initial}{clause[1:]}."


def _conclude_clock(table: RankingTable, kind: str) -> dict[str, str]:
    """Return the clauses on the runs of one clock by their topics, some of which may be empty."""
    main = find_main_recommendation(table, kind) if table.key in (TARGET, EPOCH, STEP) else None
    if all(line.cell.has_blown_up for line in table.on(kind)):
        return {"choice": "no row has a result, since runs of each have blown up or diverged"}
    if main is None:
        return {}
    recommendations = list_recommendations(table, kind)
    machines = {line.cell.machine for line in table.on(kind)}
    place = f"on {machines.pop()}" if len(machines) == 1 else f"in {kind} runs"
    if main.contest.unlike_rivals:
        return {"choice": f"{place}, the methods learn differently, so their throughput names no winner"}
    if len(recommendations) > 1:
        varied = list_varied_settings([recommendation.contest for recommendation in recommendations])
        place += f" {describe_condition(table.design, {name: main.contest.condition[name] for name in varied})}"
    runs = [run for line in main.contest.lines for run in line.cell.runs]
    choice = _describe_miss(table, main) if main.contest.key == THROUGHPUT else _describe_choice(table, main)
    if table.key == TARGET and any(has_users_rate(run.summary) for run in runs) and AT_YOUR_RATE not in choice:
        place += f" and {AT_YOUR_RATE}" if len(recommendations) > 1 else f" {AT_YOUR_RATE}"
    blown_up = {"blown up": _describe_blown_up(table, kind)}
    if main.contest.key == THROUGHPUT:
        return {"choice": f"{place}, {choice}", "losers": _describe_choice(table, main), **blown_up}
    clauses = {"choice": f"{place}, {choice}", "equals": _describe_equals(main)}
    clauses["workers"] = _describe_more_workers(main)
    if len(recommendations) > 1:
        return clauses | {"settings": _describe_winners(recommendations)} | blown_up
    return clauses | {"losers": _describe_losers(main)} | blown_up


def _describe_miss(table: RankingTable, recommendation: Recommendation) -> str:
    """Return what follows if no cell has held the target in all its runs."""
    contest = recommendation.contest
    held = "reached and kept the target" if any(line.lost for line in contest.lines) else "reached the target"
    if any(line.reached for line in contest.lines):  # `reached` is a text such as "2 of 3 seeds"
        held += " with all seeds"
    if contest.lines[-1].is_invalid:  # invalid cells are ranked last
        held += " in a valid time"
    if contest.result.is_led_by_baseline and not contest.result.duels:
        return f"nothing beats {name_baseline(table, contest.lines[0])}, which alone {held}"
    return f"no row {held}, so only throughput is compared"


def _describe_choice(table: RankingTable, recommendation: Recommendation) -> str:
    """Return which cell to use and how fast it is, or that it does not beat one worker."""
    contest = recommendation.contest
    lines = recommendation.lines
    best = lines[0]
    verdict = judge_speedup(best, contest.key)
    if contest.key in (THROUGHPUT, EPOCH):
        marks = _describe_marks(lines, SPEEDUP if verdict else TIME)
        rate = f"{_describe_throughput(best, contest.key)} that of {ONE_WORKER}" if verdict else _describe_rate(best)
        verb = "has" if len(lines) == 1 else "have"
        return f"{_name_with_workers(contest.design, lines)} {verb} the most throughput, {rate}{marks}"
    marks = _describe_marks([best], SPEEDUP if verdict else TIME)
    leader = _name_with_workers(contest.design, [best]) + _describe_optimizer(contest.design, best)
    if contest.key == TARGET and is_baseline_unranked(best):
        undecided = f"{leader} is undecided against {ONE_WORKER}, which {describe_unranked_baseline(best)}"
        if not best.common_speedups:
            return undecided
        speedup = format_factor(best.common_speedups["time_to_target"].value)
        return f"{undecided}: up to the best {table.target.metric} that both reach, its speedup is {speedup}x"
    choice = f"use {leader}" + (", the fastest so far" if contest.races else "")
    if verdict is None:
        return f"{choice}: {_describe_result(table, best)}{marks}"
    speedup = _describe_speedups([best], contest.key) + marks
    baseline = name_baseline(table, best)
    if recommendation.beats_baseline(best):
        return f"{choice}: it is {speedup} as fast as {baseline}"
    # A slower cell may still beat its own baseline, if that is slower too. One that stopped early may yet win.
    if contest.races or any(map(recommendation.beats_baseline, contest.finishers)):
        return f"the fastest so far, {leader}, has {speedup} the speed of {baseline}"
    if verdict.outcome == UNDECIDED and verdict.lead.value > 1:
        return f"{leader} has {speedup} the speed of {baseline}, but these runs do not confirm that it is faster"
    beats = "beats" if verdict.outcome == LOST else "clearly beats"
    return f"nothing {beats} {baseline}: {leader} has {speedup} its speed"


def _describe_optimizer(design: Design, line: RankedLine) -> str:
    """Return words such as " with the optimizer adam"; "" if a cell has none, or if its name has it."""
    optimizer = name_optimizer(line.cell.first_run)
    if not optimizer or "optimizer=" in _name_method(design, line):
        return ""
    return f" with the optimizer {optimizer}"


def _describe_equals(recommendation: Recommendation) -> str:
    """Return the fastest cell if another is advised, or else the advised one's equals; "" if it has none."""
    contest = recommendation.contest
    if recommendation.advised is None or contest.key == EPOCH:  # the choice by throughput names them all
        return ""
    if recommendation.advised is not contest.leader:
        fastest = _name_with_workers(contest.design, contest.finishers[:1])
        return f"it is not clearly slower than the fastest row, {fastest}"
    names = [_name_method(contest.design, line) for line in recommendation.lines[1:]]
    if not names:
        return ""
    return f"{list_names(names)} {'is' if len(names) == 1 else 'are'} not clearly slower"


def _describe_blown_up(table: RankingTable, kind: str) -> str:
    """Return which methods have blown up, and on how many workers if not on all; "" if none has."""
    lines_by_method: dict[str, list[RankedLine]] = {}
    for line in table.on(kind):
        lines_by_method.setdefault(_name_method(table.design, line), []).append(line)
    names = []
    for method, lines in lines_by_method.items():
        counts = sorted({line.cell.num_workers for line in lines if line.cell.has_blown_up})
        if len(counts) == len({line.cell.num_workers for line in lines}):
            names.append(method)
        elif counts:
            workers = join_words([*map(str, counts[:-1]), count_workers(counts[-1])])
            names.append(f"{method} on {workers}")
    return f"runs of {list_names(names)} blew up" if names else ""


def _describe_speedups(lines: Sequence[RankedLine], key: str) -> str:
    """Return the range of some cells' speedups."""
    verdicts = filter(None, (judge_speedup(line, key) for line in lines))
    ratios = describe_ratios([verdict.lead for verdict in verdicts])
    is_rough = key == TARGET and any(line.has_rough_speedup for line in lines)
    return f"about {ratios}" if is_rough else ratios


def _describe_throughput(line: RankedLine, key: str) -> str:
    """Return a cell's speedup in throughput as its row has it, which is up to the common value if there is one."""
    if not line.common_speedups:
        return _describe_speedups([line], key)
    _, throughput, _ = list_factors(line)
    return f"{format_factor(throughput)}x"


def _describe_marks(lines: Sequence[RankedLine], number: str) -> str:
    """Return words such as " (disturbed)" if some cells have a caveat on `number`, `TIME` or `SPEEDUP`; else ""."""
    marks = sorted({word for line in lines for word in name_marks(line, number)})
    return f" ({', '.join(marks)})" if marks else ""


def _describe_rate(line: RankedLine) -> str:
    rate = quantity(line.cell, partial(value, key=THROUGHPUT))
    if rate is None:
        return f"with {describe_time(line)} an epoch"
    return f"{written(rate.value)} samples a {'second' if line.cell.kind == 'real' else 'virtual second'}"


def _describe_result(table: RankingTable, line: RankedLine) -> str:
    """Return the result of a cell that is compared with no sequential run."""
    result = describe_rate(line, table.unit) if table.unit else describe_time(line)
    if table.key == TARGET:
        return f"it reaches the target in {result}"
    return f"the prediction is {result}{'' if table.unit else ' a step'}"


def _describe_more_workers(recommendation: Recommendation) -> str:
    """Return whether more workers than the recommended ones pay, and why not; "" unless their number varies."""
    if not recommendation.varies_workers:
        return ""
    contest = recommendation.contest
    best = recommendation.lines[0]
    method = _name_method(contest.design, best)
    all_larger = [line for line in contest.lines if line.cell.num_workers > best.cell.num_workers]
    if any(map(contest.has_stopped, all_larger)):
        return "some runs with more workers stopped too early to be ranked"
    larger = [line for line in all_larger if _name_method(contest.design, line) == method]
    if not larger:
        return f"{method} may be faster still on more workers"
    finishers = [line for line in contest.finishers if id(line) in map(id, larger)]
    if not finishers:
        needed = max(best.cell.values(EPOCHS), default=math.inf)
        misses = [line for line in larger if line.missed_s and not line.cell.has_blown_up and not line.is_invalid]
        had_enough = any(min(line.cell.values("progress/epoch"), default=0) > needed for line in misses)
        outcome = f"misses the target, since {LESS_TAUGHT}" if had_enough else "has no result"
        return f"on more workers, {method} {outcome}"
    if contest.key != TARGET:
        return "more workers show no gain in throughput"
    if finishers[0] is contest.leader and contest.judge_against(best).outcome == UNDECIDED:
        return ""  # more workers may well be faster, as the sentence on equals says
    reason = LESS_TAUGHT if _lacks_efficiency(finishers[0], best) else "the throughput grows too little"
    return f"more workers show no gain, since {reason}"


def _lacks_efficiency(line: RankedLine, best: RankedLine) -> bool:
    """Return whether a cell with more workers than `best` loses more by needing more samples than by its throughput."""
    epochs = quantity(line.cell, partial(value, key=EPOCHS))
    best_epochs = quantity(best.cell, partial(value, key=EPOCHS))
    if not (epochs and best_epochs and line.time and best.time):
        return False
    efficiency_loss = epochs.value / best_epochs.value
    whole_loss = line.time.value * line.cell.num_workers / (best.time.value * best.cell.num_workers)
    return efficiency_loss > whole_loss / efficiency_loss


def _describe_losers(recommendation: Recommendation) -> str:
    """Return which methods lose to one worker even at their best; "" unless another one wins."""
    contest = recommendation.contest
    best_by_method: dict[str, RankedLine] = {}
    for line in contest.finishers:
        best_by_method.setdefault(_name_method(contest.design, line), line)
    names = []
    for name, line in best_by_method.items():
        verdict = judge_speedup(line, contest.key)
        if verdict and verdict.outcome == LOST:
            names.append(name)
    if not names or not recommendation.is_certain:
        return ""
    return f"{list_names(names)} {'loses' if len(names) == 1 else 'lose'} to {ONE_WORKER}"


def _describe_winners(recommendations: Sequence[Recommendation]) -> str:
    """Return who wins at which values of the swept settings."""
    contests = [recommendation.contest for recommendation in recommendations]
    counts = {
        recommendation.lines[0].cell.num_workers for recommendation in recommendations if recommendation.is_certain
    }
    regions: dict[str, list[Contest]] = {}
    for recommendation in recommendations:
        claim = _describe_winner(recommendation, names_workers=len(counts) > 1)
        regions.setdefault(claim, []).append(recommendation.contest)
    if len(regions) > MOST_WINNERS:
        names = [contests[0].design.name_factor(setting) for setting in list_varied_settings(contests)]
        return f"the winner changes several times with {join_words(names)}"
    return join_clauses([f"{claim} {describe_region(region, contests)}" for claim, region in regions.items()])


def _describe_winner(recommendation: Recommendation, names_workers: bool) -> str:
    """Return which methods beat all others and one worker, or that one worker does, or that this is undecided."""
    contest = recommendation.contest
    if contest.result.is_led_by_baseline and contest.result.outcome == WON:
        return f"{ONE_WORKER} wins"
    if not recommendation.is_certain or contest.unlike_rivals:
        return "the winner is undecided" if recommendation.lines else "no row has a result"
    workers: dict[str, int] = {}  # by unbeaten method, the recommended number, or else that of its best cell
    for line in [*recommendation.lines, contest.finishers[0], *contest.tied]:
        workers.setdefault(_name_method(contest.design, line), line.cell.num_workers)
    counts = set(workers.values())
    if contest.winner and len(workers) > 1 and len(counts) == 1:  # the variants of an algorithm win together
        workers = {contest.winner: min(counts)}
    names = list(workers)
    if names_workers or len(counts) > 1:
        names = [f"{name} on {count_workers(count)}" for name, count in workers.items()]
    if len(names) == 1:
        return f"{names[0]} wins"
    return f"{list_names(names)} {'tie' if contest.result.outcome == TIED else 'lead'}"


def _name_method(design: Design, line: RankedLine) -> str:
    return design.name_method(line.cell, without=[WORKERS])


def _name_with_workers(design: Design, lines: Sequence[RankedLine]) -> str:
    """Return words such as "ddp and gossip on 4 workers"."""
    counts = sorted({line.cell.num_workers for line in lines})
    workers = count_workers(counts[0]) if len(counts) == 1 else f"{counts[0]} to {counts[-1]} workers"
    return f"{list_names([_name_method(design, line) for line in lines])} on {workers}"


def list_names(names: Sequence[str]) -> str:
    """Return names as a list in a sentence. The end of a long list is only counted.

    >>> list_names(["ddp", "gossip"]), list_names([50 * "a", 50 * "b", "c"])[50:]
    ('ddp and gossip', ' and 2 others')
    """
    shown: list[str] = []
    for name in names:
        num_left = len(names) - len(shown)  # with this one; a single last name is never replaced by "1 others"
        if shown and num_left > 1 and len(", ".join([*shown, name])) > LONGEST_LIST:
            return join_words([*shown, f"{num_left} others"])
        shown.append(name)
    return join_words(shown)
