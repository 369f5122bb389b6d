"""The conclusion of a study, in at most five short sentences. Each one states verdicts of the judge.

| the study has | its sentences come from |
|---|---|
| several methods under several conditions | `crossings.py` |
| otherwise, a swept number | `optimum.py` |
| neither | `standings.py` |

If a table could not choose a target, these sentences are about throughput, unless its methods learn differently.
With both clocks, these sentences are about the real runs, and the last ones say whether the simulator agrees.
"""

from collections.abc import Sequence

from harness.compare.ranking.lines import EPOCH, STEP, TARGET
from harness.compare.ranking.rows import Table
from harness.compare.text.crossings import compare_methods, compare_with_baseline, describe_condition
from harness.compare.text.optimum import describe_optimum, describe_result, find_main_sweep
from harness.compare.text.sentences import SEQUENTIAL, doubt_predictions
from harness.compare.text.simulator import describe_order, describe_typical_error, list_true_twins
from harness.compare.text.standings import describe_standings
from harness.compare.verdict.contests import KINDS, Contest, list_map_contests, list_reported_contests
from harness.compare.verdict.duels import THROUGHPUT, find_baseline_time, judge_speedup

SENTENCES = 5
OF_FIRST_CLOCK = 3  # the most sentences about the real runs, if there are simulated ones too
RIVALS = 3  # the most sentences that compare two methods


def conclude(table: Table) -> str:
    """Return the conclusion, with a line for each sentence; "" if `conclude_clock` has none for the first clock."""
    first_kind, *other_kinds = [kind for kind in KINDS if table.on(kind)]
    sentences = conclude_clock(table, first_kind, OF_FIRST_CLOCK if other_kinds else SENTENCES)
    if not sentences or not other_kinds:
        return join_sentences(sentences)
    room = SENTENCES - len(sentences)
    order = describe_order(table)
    error = describe_typical_error(table)
    on_simulator = [order, error] if order else [error]
    if len(list_true_twins(table)) < len(table.on("simulated")):  # some simulated rows have no real twin
        most = room - 1 if list_true_twins(table) else room  # with twins, leave room for the sentence on their error
        on_simulator = [*conclude_clock(table, "simulated", most), error]  # their own conclusion replaces `order`
    return f"{join_sentences(sentences)}\n{join_sentences(on_simulator[:room])}".strip()


def conclude_family(table: Table) -> str:
    """Return how the methods compare across the tables of a sweep over a setting of the problem; else ""."""
    family = table.family
    if family and any(list_map_contests(family, kind) for kind in KINDS):
        return conclude(family)
    return ""


def conclude_clock(table: Table, kind: str, most: int = SENTENCES) -> list[str]:
    """Return at most `most` sentences about the runs on one clock, "real" or "simulated"."""
    has_training_times = table.key in (TARGET, EPOCH, STEP)  # not those of users' scripts or of primitives
    contests = list_reported_contests(table, kind) if has_training_times else []
    if not any(contest.leader for contest in contests):
        return []
    machines = {line.cell.machine for line in table.on(kind)}
    opening = f"On {machines.pop()}" if len(machines) == 1 else f"In {kind} runs"
    if any(contest.unlike_rivals for contest in contests):
        return [f"{opening}, the methods learn differently, so their throughput names no winner"]
    proviso = _describe_proviso(table, contests)
    room = most - len(proviso)
    sweep = find_main_sweep(table, kind)
    sentences = []
    if len(contests) > 1:  # the three branches are the rows of the module's table
        sentences = compare_methods(contests, max(1, min(RIVALS, room - 1)))  # leave one sentence for the baseline
        sentences += [compare_with_baseline(contests), _name_fastest_run(table, kind)]
    elif sweep:
        sentences = describe_optimum(table, contests[0], sweep)
    elif len(contests[0].lines) == len(table.on(kind)):  # standings would mislead if the contest left out some cells
        sentences = describe_standings(contests[0])
    sentences = list(filter(None, sentences))
    if not sentences:
        return []
    if contests[0].key in (THROUGHPUT, EPOCH):
        opening += ", in throughput"
    return [f"{opening}, {sentences[0]}", *sentences[1:room], *proviso]


def join_sentences(sentences: Sequence[str]) -> str:
    """Return a line for each sentence, with its capital and full stop. An algorithm's name keeps its small letter."""
    written = []
    for sentence in sentences:
        initial = sentence[0].upper() if sentence.startswith(("the ", "one ", "a run ")) else sentence[0]
        written.append(f"{initial}{sentence[1:]}.")
    return "\n".join(written)


def _describe_proviso(table: Table, contests: Sequence[Contest]) -> list[str]:
    """Return a list with the reservation without which the other sentences would mislead; empty if there is none."""
    if contests[0].key == THROUGHPUT:  # throughput decides because no cell has held the target in all its runs
        lines = table.on(contests[0].lines[0].cell.kind)
        subject = f"Only {SEQUENTIAL}" if any(map(find_baseline_time, lines)) else "No setting"
        have_some_seeds_reached = any(line.reached for line in lines)  # `reached` is a text such as "2 of 3 seeds"
        qualifier = " with all seeds" if have_some_seeds_reached else ""
        if lines[-1].is_invalid:  # invalid cells are ranked last
            qualifier += " in a valid time"
        return [f"{subject} held the target{qualifier}, so only throughput is compared"]
    for contest in contests:
        for rival in contest.finishers[1:]:  # the first finisher is the leader
            verdict = contest.judge_against(rival)
            if verdict.wins and doubt_predictions(contest.finishers[0], rival, verdict.lead.value):
                return ["Some of these leads may lie within the error of the predictions"]
    return []


def _name_fastest_run(table: Table, kind: str) -> str:
    """Return the sentence on a cell that beats its baseline and the cells of all conditions; "" if none does."""
    design = table.design
    overall = Contest(condition={}, lines=table.on(kind), key=table.key, design=design)  # all cells compete
    best = overall.leader
    has_several_problems = len({line.cell.problem for line in overall.lines}) > 1
    if best is None or overall.tied or overall.races or has_several_problems:  # `races` are cells that stopped early
        return ""
    verdict = judge_speedup(best)
    if verdict is None or not verdict.wins:
        return ""
    condition = describe_condition(design, design.get_values(best.cell, design.condition_factors))
    result = describe_result(table, best, TARGET)
    return f"The fastest run is {design.name_method(best.cell)} {condition}, with {result}"
