"""Says how large the simulator's error is, and whether it would have chosen the right method."""

from collections import Counter
from collections.abc import Sequence
from statistics import median

from harness.compare.grouping.machines import ANOTHER, choose_true_twin, is_another_machine, name_true_twin
from harness.compare.ranking.errors import BADLY_MEASURED, SPEEDUP_NAMES, WHOLLY_MEASURED, Error, predicted
from harness.compare.ranking.lines import RANKED_BY
from harness.compare.ranking.rows import RankingTable, Row
from harness.compare.text.partners import name_algorithm
from harness.compare.verdict.decisions import Choice, choices
from harness.compare.verdict.repeating import repeat_with_twin
from harness.records.accuracy import signed

FAR = 0.1  # most twins have a smaller error if the calibration is sound
_ONE_WORKER = "a twin with one worker only repeats the time that it has measured, so compare runs with more workers"
_BAD_MEASUREMENT = "a twin could not measure this machine reliably, so read its warning and repeat that run"


def judge_simulator(table: RankingTable) -> str:
    """Return the sentence on the simulator with which a comparison begins; "" if no run is simulated."""
    clauses = [_describe_accuracy(table), _describe_speedups(table), _describe_choices(table)]
    return "; ".join(filter(None, clauses))


def describe_order(table: RankingTable) -> str:
    """Return whether both clocks put the methods in the same order; "" if no two methods can be compared."""
    all_choices = choices(table)  # one for each condition under which methods ran on both clocks
    if not all_choices:
        return ""
    swaps = [swap for choice in all_choices for swap in choice.list_swaps()]
    for swap in swaps:
        if swap.is_decided:
            faster = table.design.name_method(swap.faster.first_cell)
            slower = table.design.name_method(swap.slower.first_cell)
            where = " under some conditions" if len(all_choices) > 1 else ""
            return f"The simulator misses that {faster} beats {slower}{where}"
    num_rows = sum(len(choice.rows) for choice in all_choices)
    order = "order" if num_rows == len(table.on("real")) else f"order of the {num_rows} comparable rows"
    if swaps:
        return f"The simulator's {order} differs only where the real runs show no lead"
    return f"The simulator gives the same {order}"


def describe_typical_error(table: RankingTable) -> str:
    """Return how far the twins' speedups are off, or else their times, or why that is unknown."""
    errors = _list_main_errors(table, list_true_twins(table))  # a true twin models the machine of its real run
    quantity = SPEEDUP_NAMES[table.checked_speedup] if list_speedup_errors(table) else "time"
    if not errors:
        return f"The simulator is {_describe_accuracy(table)}"
    if len(errors) == 1:
        return f"The simulated {quantity} is off by {signed(errors[0].signed)}"
    typical = signed(median(abs(error.signed) for error in errors)).removeprefix("+")
    return f"The simulated {quantity}s are off by {typical} in the median"


def needs_calibration(table: RankingTable) -> bool:
    """Return whether at least half of the twins are far off.

    Only twins that have timed their step count, since the others do not use the stored calibration.
    """
    twins = [row for row in list_true_twins(table) if row.last_cell.values("measured/step_s")]
    errors = _list_main_errors(table, twins)
    num_far = sum(abs(error.signed) > FAR and not error.is_within_noise for error in errors)
    return bool(errors) and 2 * num_far >= len(errors)


def _list_main_errors(table: RankingTable, twins: Sequence[Row]) -> list[Error]:
    """Return the errors of some twins in their speedups, or in their times if the table has no error of a speedup."""
    if list_speedup_errors(table):
        errors = [row.errors.get(table.checked_speedup) for row in twins]
    else:
        errors = [row.error or row.errors.get("time_per_epoch") for row in twins]
    return list(filter(None, errors))


def list_true_twins(table: RankingTable) -> list[Row]:
    """Return the rows whose simulated cell models the machine of their real cell."""
    return [row for row in table.rows if row.real and row.simulated and not row.is_another_machine]


def list_speedup_errors(table: RankingTable) -> list[Error]:
    """Return the errors of the true twins in `checked_speedup`, the first kind of speedup in which any has one."""
    name = table.checked_speedup
    return [row.errors[name] for row in list_true_twins(table) if name in row.errors]


def describe_other_machines(table: RankingTable) -> str:
    """Return which simulated machines are not those of the real runs; "" if all are.

    A simulated run without a real partner, such as one with more workers, counts only if the table has no true twins.
    """
    cells = [row.last_cell for row in table.rows if row.is_another_machine]
    real_runs = [line.cell.first_run for line in table.on("real")]
    if real_runs and not list_true_twins(table):
        for line in table.on("simulated"):
            if all(is_another_machine(line.cell.first_run, real) for real in real_runs):
                cells.append(line.cell)
    machines = list(dict.fromkeys(cell.machine for cell in cells))
    if len(machines) > 1:
        return f"{' and '.join(machines)} are models of other machines"
    return f"{machines[0]} is a model of {ANOTHER}" if machines else ""


def advise_on_other_machines(table: RankingTable) -> str:
    """Return which machines are not the real ones. If the table has no true twins, also say how to run them."""
    other_machines = describe_other_machines(table)
    if not other_machines or list_true_twins(table):
        return other_machines
    real_runs = [run for line in table.on("real") for run in line.cell.runs]
    sentence = f"{other_machines}; {name_true_twin(real_runs[0])}"
    twin = choose_true_twin(real_runs[0])
    command = repeat_with_twin(real_runs, twin) if twin else ""
    return f"{sentence}: {command}" if command else sentence


def _describe_accuracy(table: RankingTable) -> str:
    """Return the verdict on the simulator's error in the ranked time, or else in the time per epoch."""
    rows = list_true_twins(table)
    if not rows and describe_other_machines(table):
        return f"not checked: {describe_other_machines(table)}"
    errors = [row.error for row in rows if row.error]
    if errors:
        return _summarize_errors(errors, RANKED_BY[table.key])
    errors = [row.errors["time_per_epoch"] for row in rows if "time_per_epoch" in row.errors]
    if errors:
        return _summarize_errors(errors, "time per epoch")
    if not any(row.simulated for row in table.rows):
        return ""
    return f"not checked: {_explain_unchecked(rows)}"


def _explain_unchecked(rows: Sequence[Row]) -> str:
    """Return why none of the true twins has an error of its time."""
    left_out = [row.last_cell for row in rows if not predicted(row.last_cell).runs]  # twins without a sound prediction
    reasons = []
    if any(cell.values(WHOLLY_MEASURED) for cell in left_out):
        reasons.append(_ONE_WORKER)
    if any(cell.values(BADLY_MEASURED) for cell in left_out):
        reasons.append(_BAD_MEASUREMENT)
    return "; ".join(reasons) or "no simulated run has an undisturbed real twin to compare times with"


def _describe_speedups(table: RankingTable) -> str:
    """Return the verdict on the simulator's error in the speedups; "" if no twins have any."""
    errors = list_speedup_errors(table)
    return _summarize_errors(errors, SPEEDUP_NAMES[table.checked_speedup]) if errors else ""


def _summarize_errors(errors: Sequence[Error], quantity: str) -> str:
    """Return the median and the worst of the errors in a quantity, with the real runs' noise and the verdicts."""
    verdicts = ["undecided" if error.missing_runs else error.verdict for error in errors]
    values = [error.signed for error in errors]
    spreads = [error.spread for error in errors if error.spread]
    noise = ""
    if spreads:
        noise = f", where real runs vary by {signed(median(spreads)).removeprefix('+')}"
    if len(errors) == 1:
        return f"{quantity} predicted with an error of {signed(values[0])}{noise} ({verdicts[0]})"
    values.sort(key=abs)
    typical = signed(median(abs(value) for value in values)).removeprefix("+")
    counts = _count_verdicts(verdicts)
    return f"{quantity} predicted with a median error of {typical}, {signed(values[-1])} at worst{noise} ({counts})"


def _count_verdicts(verdicts: Sequence[str]) -> str:
    """Return how often each verdict occurs, such as "1 off, 2 agree"."""
    phrases = []
    for verdict, count in sorted(Counter(verdicts).items(), reverse=True):
        phrase = f"{count} {verdict}"
        if count > 1:
            phrase = phrase.replace("agrees", "agree")
        phrases.append(phrase)
    return ", ".join(phrases)


def _describe_choices(table: RankingTable) -> str:
    """Return whether the simulator picks the method that wins in real runs; "" if it has no choice to make."""
    all_choices = choices(table)
    if not all_choices:
        return ""
    if len(all_choices) == 1:
        return _describe_choice(all_choices[0])
    num_right = sum(choice.chosen is choice.best for choice in all_choices)
    num_ties = sum(choice.is_tie for choice in all_choices)
    num_undecided = sum(choice.is_undecided for choice in all_choices)
    sentence = f"it picks {_name_best(all_choices)} in {num_right} of {len(all_choices)} configurations"
    if num_ties:
        sentence += f", and a method that ties with it in {num_ties}"
    if num_undecided:
        sentence += f"; the real runs leave its choice undecided in {num_undecided}"
    return sentence


def _name_best(all_choices: Sequence[Choice]) -> str:
    if all(choice.has_real_winner for choice in all_choices):
        return "the real winner"
    return "the leader of the real runs"


def _describe_choice(choice: Choice) -> str:
    if choice.chosen is choice.best:
        return f"it picks {_name_best([choice])}"
    picked = name_algorithm(choice.chosen.first_cell)
    best = name_algorithm(choice.best.first_cell)
    if choice.is_tie:
        return f"it picks {picked}, which ties with {best}"
    if choice.is_undecided:
        return f"it picks {picked}, and the real runs do not show whether {best} is faster"
    if choice.regret is None:
        return f"it picks {picked}, which misses the target in real runs"
    return f"it picks {picked}, but {best} is faster in real runs"
