"""The words and clauses that several parts of a comparison use."""

import re
from collections.abc import Iterator, Sequence

from harness.compare.grouping.quantities import quantity, tokens_per_s
from harness.compare.grouping.statistics import Interval
from harness.compare.ranking.lines import RankedLine
from harness.compare.ranking.rows import RankingTable, Row
from harness.compare.text.partners import described, name_algorithm, name_hardware, workers
from harness.compare.verdict.decisions import Choice, Winner
from harness.compare.verdict.duels import is_baseline_gone, judge_lines, judge_stopped_baseline
from harness.compare.verdict.judge import TIED
from harness.compare.verdict.undecided import Undecided
from harness.records.accuracy import signed
from harness.records.trend import Trend
from harness.target import NOISE
from harness.terminal.calls import describe_call, is_python_caller
from harness.terminal.caveats import TIME
from harness.terminal.numbers import format_estimate, format_ratio
from harness.terminal.summary import seconds, written

ONE_WORKER = "one worker"  # the name of the sequential baseline as a competitor
PRECISE = 1.05  # a ratio gets three digits if the ends of its interval are within this factor of it
_ENDS = {Trend.PROMISING: "stopped too early", Trend.SLOW: "learned too slowly", Trend.STALLED: "stalled"}
_TIMED_STEP = "timed_as/predicted_step_s"  # the predicted step of the large model by which a run is timed
_WORST = "predicted/step_error_frac_max"  # a bound on the size of the error, of either sign, of most predicted steps


def factor(value: float) -> str:
    """Return a ratio, such as "1.25x"."""
    return f"{format_ratio(value)}x"


def describe_ratio(interval: Interval, value: float | None = None) -> str:
    """Return the mean of an interval, or another value such as an end, with as many digits as the interval supports.

    >>> describe_ratio(Interval(1.234, 1.21, 1.26, size=5)), describe_ratio(Interval(1.234, 1.0, 1.5, size=5))
    ('1.23x', '1.2x')
    """
    number = interval.value if value is None else value
    if interval.is_known and interval.high > PRECISE * interval.value:
        return f"{format_estimate(number)}x"
    return factor(number)


def describe_ratios(intervals: Sequence[Interval]) -> str:
    """Return the smallest and the largest of some ratios, such as "1.9x to 6.2x"."""
    ascending = sorted(intervals, key=lambda interval: interval.value)
    return " to ".join(dict.fromkeys([describe_ratio(ascending[0]), describe_ratio(ascending[-1])]))


def describe_wait(wait_s: float) -> str:
    """Return a clause on how long further runs take; "" if that is unknown.

    >>> describe_wait(20), describe_wait(1000)
    (', which takes under a minute', ', which takes about 17 minutes')
    """
    if wait_s < 60:
        return ", which takes under a minute" if wait_s else ""
    wait = counted(round(wait_s / 60), "minute") if wait_s < 7200 else counted(round(wait_s / 3600), "hour")
    return f", which takes about {wait}"


def describe_interval(interval: Interval, has_one_seed: bool) -> str:
    """Return the ends of a ratio's interval, and what kind of interval it is; "" if it is unknown."""
    if not interval.is_known:
        return ""
    ends = f"{describe_ratio(interval, interval.low)} to {describe_ratio(interval, interval.high)}"
    return f"interval {ends}, for one seed" if has_one_seed else f"95% interval {ends}"


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as "2 runs"."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def join_words(words: Sequence[str], conjunction: str = "and") -> str:
    """Return words as a list in a sentence.

    >>> join_words(["2", "4", "8"])
    '2, 4 and 8'
    """
    if len(words) < 2:
        return "".join(words)
    return f"{', '.join(words[:-1])} {conjunction} {words[-1]}"


def join_clauses(clauses: Sequence[str]) -> str:
    """Return the clauses that are not empty as one sentence, such as "a, b, and c"."""
    stated = list(filter(None, clauses))
    if len(stated) < 2:
        return "".join(stated)
    return f"{', '.join(stated[:-1])}, and {stated[-1]}"


def blank_details(warning: str) -> str:
    """Return a warning without its numbers and its command, so that the same warning of other runs equals it.

    >>> blank_details("the loss rose to 22.5; try twinclock run seed=1")
    'the loss rose to #; try #'
    """
    return re.sub(r"(?<![\w.])\d[\d,]*(\.\d+)?(e[+-]?\d+)?|\b(twinclock|python) .*", "#", warning)


def describe_time(line: RankedLine) -> str:
    """Return the time by which a cell is ranked, with its clock."""
    assert line.time is not None
    duration = seconds(line.time.value, dict(line.cell.first_run.summary))
    return f"about {duration}" if line.is_rough else duration


def describe_rate(line: RankedLine, unit: str) -> str:
    """Return a cell's tokens or `unit` per second, with its clock."""
    tokens = quantity(line.cell, tokens_per_s)
    rate = f"{written(tokens.value)} tokens" if tokens else f"{written(line.rate or 0.0)} {unit}"
    second = "virtual second" if line.cell.clock == "virtual" else "second"
    phrase = f"{rate} a {second}"
    if unit == "batches":
        phrase += " if each rank adds a batch to a step (--scaling weak)"
    return phrase


def describe_unranked_baseline(line: RankedLine) -> str:
    """Return why the baseline of a cell has no time to the target, as a predicate such as "stalled"."""
    if is_baseline_gone(line):
        return "has no stored curve"
    return _ENDS[judge_stopped_baseline(line)]


def lead_phrase(won: Winner) -> str:
    """Return how far the winner is ahead of the next cell, and whether that is certain."""
    first = won.first.cell
    second = won.second.cell
    lead = won.lead
    is_same_machine = (first.hardware, first.num_workers) == (second.hardware, second.num_workers)
    runner_up = name_algorithm(second) if is_same_machine else described(second)
    if won.second.mark(TIME):
        runner_up = f"the {join_words(name_marks(won.second, TIME))} {runner_up}"
    if lead is None:
        return f"the next is {runner_up}"
    verdict = won.verdict or judge_lines(won.first, won.second)
    basis = describe_interval(lead, verdict.has_one_seed) or f"from {counted(lead.size, 'run')} each"
    ratio = describe_ratio(lead)
    if verdict.wins:
        return f"{ratio} as fast as {runner_up} ({basis}){doubt_predictions(won.first, won.second, lead.value)}"
    if verdict.outcome == TIED:
        return f"a tie with {runner_up}, with a lead of only {ratio} ({basis})"
    if lead.value < 1:
        return f"undecided against {runner_up}, which is faster with the seeds that both have"
    return f"undecided against {runner_up}, since these runs do not confirm a lead of {ratio} ({basis})"


def doubt_predictions(leader: RankedLine, runner_up: RankedLine, lead: float) -> str:
    """Return a warning clause if the errors of predicted step times could undo a lead; else ""."""
    first = leader.cell.first_run.summary
    second = runner_up.cell.first_run.summary
    if "predicted/error_basis" not in first and "predicted/error_basis" not in second:
        return ""
    # If both runs are timed by the same predicted step on one machine, its error scales both times and cancels.
    is_same_step = _TIMED_STEP in first and first[_TIMED_STEP] == second.get(_TIMED_STEP)
    if is_same_step and leader.cell.hardware == runner_up.cell.hardware:
        return ""
    if _WORST not in first or _WORST not in second:
        return ", but the error of these predictions is unknown"
    leader_error = first.get("predicted/step_error_frac_low", -first[_WORST])  # at worst, its time is underestimated
    runner_up_error = second.get("predicted/step_error_frac_high", second[_WORST])  # and this one overestimated
    if lead * (1 + leader_error) > 1 + runner_up_error:  # the lead survives even then
        return ""
    return ", but that is within the error of these predictions, so the order is unreliable"


def deciding_sentence(race: Undecided) -> str:
    """Return how to find out whether a cell that stopped early beats the leader, ending with a command to copy."""
    return ": ".join(filter(None, describe_longer_run(race)))


def describe_longer_run(race: Undecided) -> tuple[str, str]:
    """Return how to find out whether a cell that stopped early beats the leader, and the command if it is known."""
    command = race.command
    if command and is_python_caller():
        command = f"for {described(race.line.cell)}, {describe_call('run', race.settings)}"
    run = race.line.cell.first_run
    # If the runs had no target, the next comparison must be given the one that this table has chosen.
    with_target = f" with --target {run.target.level}" if run.has_chosen_target else ""
    if is_python_caller():
        with_target = with_target.replace("--target ", "target=")
    if command:
        return f"run this{describe_wait(race.wait_s)}, and compare its folder too{with_target}", command
    repetition = f"repeat {described(race.line.cell)} with {' '.join(race.settings)}"
    if with_target:
        repetition += f", and compare{with_target}"
    return repetition, ""


def rough_sentence(table: RankingTable) -> str:
    """Return a note on times to the target that are rough, as they lie between distant evaluations; "" if none are."""
    rough = [line for line in table.lines if line.is_rough]
    with_rough_baseline = [line for line in table.lines if line.has_rough_speedup and not line.is_rough]
    if not rough and not with_rough_baseline:
        return ""
    runs = []
    for line in (*rough, *with_rough_baseline):
        for run in line.cell.runs:
            runs.append(run)
            if run.baseline:
                runs.append(run.baseline)
    # A run's uncertainty is the noise of its curve plus the distance between its evaluations, which is wanted here.
    width = max(run.summary.get("target/uncertainty_frac", 0.0) - run.summary.get(NOISE, 0.0) for run in runs)
    whose = counted(len(rough), "row") if rough else "the baseline"
    return (
        f"the time to the target of {whose} is interpolated between evaluations that are up to {width:.0%} of it "
        "apart, so smaller differences mean little: new runs with this target locate it by target.resolution"
    )


def name_marks(line: RankedLine, number: str) -> list[str]:
    """Return words such as "doubtful" for the caveats on one number of a cell. `number` is `TIME` or `SPEEDUP`."""
    return [{"!": "disturbed", "?": "doubtful"}[mark] for mark in line.mark(number)]


def choice_sentence(choice: Choice) -> str:
    """Return whether the simulator orders algorithms as real runs do, and its regret: the time its choice wastes."""
    real = name_hardware(choice.rows[0].first_cell)
    simulated = name_hardware(choice.rows[0].last_cell)
    scope = f"{len(choice.rows)} algorithms with {workers(choice.rows[0].first_cell)}, {simulated} against {real}"
    order = ""
    if choice.correlation is not None:
        order = f"Kendall's tau of their orders is {choice.correlation:.2g}; "
    best = name_algorithm(choice.best.first_cell)
    if choice.regret is None:
        cost = f"which misses its target on {real}"
    elif choice.chosen is choice.best:
        cost = f"which is the fastest on {real} too (regret 0%)"
    elif choice.is_undecided:
        cost = f"which is undecided against {best} on {real} (regret {signed(choice.regret)})"
    elif choice.is_tie:
        cost = f"which ties with {best} on {real} (regret {signed(choice.regret)})"
    else:
        cost = f"which takes longer on {real} than {best} (regret {signed(choice.regret)})"
    return f"{scope}: {order}the simulator would choose {name_algorithm(choice.chosen.first_cell)}, {cost}"


def coverage_sentence(rows: Sequence[Row]) -> Iterator[str]:
    """Yield an explanation of the word "outside", if the table shows it."""
    for row in rows:
        nearest = row.nearest
        if nearest and not nearest.is_inside:
            case = f"{described(nearest.twins.cells[-1])}, with an error of {signed(nearest.error.signed)}"
            yield f"outside: no measured case is near enough to tell the simulator's error; the nearest one is {case}"
            return
