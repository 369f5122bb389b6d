"""Says how large the simulator's error is, and whether it would have chosen the right method."""

from collections import Counter
from statistics import median

from harness.compare.grouping.machines import ANOTHER, name_true_twin
from harness.compare.ranking.errors import predicted
from harness.compare.ranking.lines import RANKED_BY
from harness.compare.ranking.rows import Row, Table
from harness.compare.reading.labels import format_label
from harness.compare.verdict.decisions import choices
from harness.records.accuracy import signed


def judge_simulator(table: Table) -> str:
    """Return the sentence on the simulator with which a comparison begins; "" if no run is simulated."""
    return "; ".join(filter(None, (_accuracy(table), _choice(table))))


def list_true_twins(table: Table) -> list[Row]:
    """Return the rows whose simulated cell models the machine of their real cell."""
    return [row for row in table.rows if row.real and row.simulated and not row.is_another_machine]


def describe_other_machines(table: Table) -> str:
    """Return which simulated machines are not those of their real partners, and which machine is; "" if all are."""
    pairs = [row.twins.cells for row in table.rows if row.is_another_machine]
    if not pairs:
        return ""
    names = list(dict.fromkeys(simulated.runs[0].manifest["tags"][1] for _, simulated in pairs))
    models = f"is a model of {ANOTHER}" if len(names) == 1 else "are models of other machines"
    return f"{' and '.join(names)} {models}; {name_true_twin(pairs[0][0].runs[0])}"


def _accuracy(table: Table) -> str:
    """Return the verdict on the simulator's error in the ranked time, or else in the time per epoch."""
    rows = list_true_twins(table)
    if not rows and (others := describe_other_machines(table)):
        return f"not checked: {others}"
    errors = [row.error for row in rows if row.error]
    quantity = RANKED_BY[table.key]
    if not errors:
        errors = [row.errors["time_per_epoch"] for row in rows if "time_per_epoch" in row.errors]
        quantity = "time per epoch"
    if not errors:
        if not any(row.simulated for row in table.rows):
            return ""
        if any(row.simulated and not predicted(row.simulated.cell).runs for row in rows):
            return "not checked: the twins are measurements, or rest on a bad one"
        return "not checked: no simulated run has an undisturbed real twin to compare times with"
    verdicts = Counter("undecided" if error.missing_runs else error.verdict for error in errors)
    values = sorted((error.signed for error in errors), key=abs)
    spreads = [error.spread for error in errors if error.spread]
    noise = f", where real runs vary by {signed(median(spreads)).removeprefix('+')}" if spreads else ""
    if len(values) == 1:
        return f"{quantity} predicted with an error of {signed(values[0])}{noise} ({next(iter(verdicts))})"
    counts = ", ".join(_count_verdict(verdict, count) for verdict, count in sorted(verdicts.items(), reverse=True))
    typical = signed(median(map(abs, values))).removeprefix("+")
    return f"{quantity} predicted with a median error of {typical}, {signed(values[-1])} at worst{noise} ({counts})"


def _count_verdict(verdict: str, count: int) -> str:
    return f"{count} {verdict.replace('agrees', 'agree') if count > 1 else verdict}"


def _choice(table: Table) -> str:
    made = choices(table)
    if len(made) == 1:
        (choice,) = made
        if choice.chosen is choice.best:
            return "it picks the real winner"
        chosen = format_label(choice.chosen.name)
        best = format_label(choice.best.name)
        return f"it picks {chosen}, which ties with {best}" if choice.is_tie else f"it picks {chosen}, but {best} won"
    if not made:
        return ""
    right = sum(choice.chosen is choice.best for choice in made)
    ties = sum(choice.is_tie for choice in made)
    sentence = f"it picks the real winner in {right} of {len(made)} configurations"
    return f"{sentence}, and a method that ties with it in {ties}" if ties else sentence
