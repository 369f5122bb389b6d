"""The first lines of a comparison: who won, by how much, and whether the simulator was right."""

from collections import Counter
from collections.abc import Iterator
from statistics import median

from harness.compare.decisions import choices, winner
from harness.compare.errors import TOLERANCE
from harness.compare.partners import described
from harness.compare.ranking import RANKED_BY, SCRIPT_STEP, Line, Table
from harness.compare.sentences import counted, factor, lead_phrase
from harness.records.accuracy import signed
from harness.terminal.summary import seconds


def answer(table: Table) -> Iterator[tuple[str, str]]:
    """Yield what a reader asks first, as pairs of a label and a sentence."""
    step = " step" * (table.key == SCRIPT_STEP)  # more workers may do more in a step
    found = {
        f"fastest real{step}": _fastest(table, "real"),
        f"fastest simulated{step}": _fastest(table, "simulated"),
        "simulator": "; ".join(filter(None, (_accuracy(table), _choice(table)))),
        "disturbed": _disturbed(table),
        "too few runs": _undecided(table),
    }
    return ((label, sentence) for label, sentence in found.items() if sentence)


def _fastest(table: Table, kind: str) -> str:
    lines = [line for line in table.lines if line.cell.kind == kind]
    if not table.key or not lines:
        return ""
    first = min(lines, key=lambda line: line.rank)
    if first.time is None:
        loss = first.missed_loss
        closest = "" if loss is None else f"; {described(first.cell)} came closest, with a loss of {loss:.3g}"
        return f"no run reached the target{closest}"
    sentence = f"{described(first.cell)}, in {seconds(first.time.value, dict(first.cell.runs[0].summary))}"
    sentence += " (disturbed)" * first.cell.is_disturbed
    if first.reached:
        return f"{sentence}, but only {first.reached} reached the target"
    won = winner(table, kind)
    lead = lead_phrase(won) if won else "all others missed the target in at least one run" * (len(lines) > 1)
    margins = "; ".join(filter(None, (lead, _speedup(first))))
    return f"{sentence}: {margins}" if margins else sentence


def _speedup(line: Line) -> str:
    speedup = line.speedups.get("time_to_target")
    return f"{factor(speedup.value)} as fast as its sequential baseline" if speedup else ""


def _accuracy(table: Table) -> str:
    """Return the verdict on the ranked time or, where no twins have one, on the time per epoch."""
    errors, quantity = [row.error for row in table.rows if row.error], RANKED_BY[table.key]
    if not errors:
        errors = [row.errors["time_per_epoch"] for row in table.rows if "time_per_epoch" in row.errors]
        quantity = "time per epoch"
    if not errors:
        is_simulated = any(row.simulated for row in table.rows)
        return "not checked: no simulated run has an undisturbed real twin to compare times with" * is_simulated
    verdicts = Counter("undecided" if error.missing_runs else error.verdict for error in errors)
    values = sorted((error.signed for error in errors), key=abs)
    if len(values) == 1:
        return f"{quantity} predicted with an error of {signed(values[0])} ({next(iter(verdicts))})"
    counts = ", ".join(f"{count} {verdict}" for verdict, count in sorted(verdicts.items(), reverse=True))
    typical = signed(median(map(abs, values))).removeprefix("+")
    return f"{quantity} predicted with a median error of {typical}, {signed(values[-1])} at worst ({counts})"


def _choice(table: Table) -> str:
    found = choices(table)
    if len(found) == 1:
        chosen, best = found[0].chosen, found[0].best
        return "it picks the real winner" if chosen is best else f"it picks {chosen.name}, but {best.name} won"
    right = sum(choice.chosen is choice.best for choice in found)
    return f"it picks the real winner in {right} of {len(found)} configurations" if found else ""


def _disturbed(table: Table) -> str:
    runs = [run for line in table.lines for run in line.cell.runs]
    parts = []
    if count := sum(run.is_disturbed for run in runs):
        effect = "such times are too long and do not count in the simulator's error"
        parts.append(f"{counted(count, 'real run')} shared cores with other programs; {effect}: repeat on idle cores")
    if count := sum(run.has_disturbed_baseline for run in runs):
        fix = "" if runs[0].is_script else ": use baseline=fresh"
        parts.append(f"a disturbed baseline inflates the speedup of {counted(count, 'run')}{fix}")
    return "; ".join(parts)


def _undecided(table: Table) -> str:
    errors = [error for row in table.rows for error in (row.error, *row.errors.values()) if error]
    if not (undecided := [error for error in errors if error.missing_runs]):
        return ""
    seeds = "--seed 0,1,2" if table.lines[0].cell.runs[0].is_script else "-m seed=0,1,2"
    fix = f"run at least 3 seeds ({seeds})" if any(each.ratio.size < 3 for each in undecided) else "add seeds"
    return f"errors without a verdict may or may not be within {TOLERANCE:.0%}: {fix}"
