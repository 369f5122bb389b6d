"""Puts the final model's metrics on the whole test set into a run's summary (problems/evaluation/tested_samples.py)."""

import math
from collections.abc import Mapping

from harness.problems.evaluation.tested_samples import select_test_metrics
from harness.records.metrics import Summary
from harness.terminal.caveats import Caveat


def add_final_test_(summary: Summary, result: Mapping[str, float] | str) -> list[Caveat]:
    """Replace the test metrics of the last row. If `result` is the text of an error, keep them and return a caveat."""
    if isinstance(result, str):
        sentence = f"eval/* are those of a part of the test set, since the whole fails ({result})"
        return [Caveat("evaluation", sentence, "correct that, and evaluate the saved model")]
    for key, value in select_test_metrics(result).items():
        summary[key] = value
        if not math.isfinite(value):  # as in a row, such a value is left out
            del summary[key]
    return []
