"""The advice on a missed target as earlier releases returned it, which was only its text."""

from collections.abc import Sequence

from algorithms.base import Algorithm
from harness.records.metrics import Row, Summary
from harness.runner.evaluation.missed_target import diagnose_curve, diagnose_run, diagnose_search


def summarize_advice(summary: Summary, rows: Sequence[Row], algorithm: Algorithm) -> Summary:
    """Return the summary entry `target/advice`, if the run needs one."""
    advice = diagnose_run(summary, rows, algorithm)
    return {"target/advice": advice.text} if advice else {}


def advise_on_curve(rows: Sequence[Row], target_loss: float, algorithm: Algorithm, num_workers: int) -> str:
    """Return the text of `diagnose_curve`, or ""."""
    advice = diagnose_curve(rows, target_loss, algorithm, num_workers)
    return advice.text if advice else ""


def advise_on_search(rows: Sequence[Row], target_loss: float, trials: int) -> str:
    """Return the text of `diagnose_search`, or ""."""
    advice = diagnose_search(rows, target_loss, trials)
    return advice.text if advice else ""
