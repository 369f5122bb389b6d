"""How much of a problem's test set is evaluated.

| for | at most this multiple of `evaluated_samples` |
|---|---|
| the curves | 1 |
| the curves of a run whose target is on the test set | `FOR_TARGET` |
| the summary, which has the metrics of the final model | `FOR_SUMMARY` |
| the summary, for a user's stream without a length, or with a length below this limit | `FOR_UNKNOWN_LENGTH` |

A small subset is enough for a curve, but not for a target. On 1,024 samples an accuracy is off by about a point, which
can move the time to that accuracy by a third. All seeds share this error, so no interval would show it.

The last row of a history has the same samples as the other rows, so that no change of samples looks like a crossing.
"""

import math
from collections.abc import Mapping

from harness.problems.base import Problem

# With the defaults, both limits cover the usual test sets of images, while the held-out tenth of a large corpus or an
# endless stream cannot stall a run.
FOR_TARGET = 64
FOR_SUMMARY = 256
FOR_UNKNOWN_LENGTH = 64  # such a stream may be endless, and is read twice: for the curves' samples, and for the summary


def count_tested_samples(problem: Problem, evaluated_samples: int) -> int:
    """Return the largest number of test samples that an evaluation uses."""
    if problem._reads_whole_test_set:
        return evaluated_samples * FOR_SUMMARY
    return evaluated_samples * (FOR_TARGET if problem.has_test_target else 1)


def select_test_metrics(metrics: Mapping[str, float]) -> dict[str, float]:
    """Return the metrics that were measured on the test set."""
    return {key: value for key, value in metrics.items() if key.startswith(("eval/", "ensemble/member_eval_"))}


def note_untested_samples(
    problem: Problem, evaluated_samples: int, size: int, for_summary: int = FOR_SUMMARY
) -> list[str]:
    """Return a note if the target or the final metrics are measured on only a part of the test set.

    Args:
        size: the number of test samples. Of a stream, at most one more than the summary uses are counted.
        for_summary: the largest multiple of `evaluated_samples` that the summary uses.
    """
    multiple = FOR_TARGET if problem.has_test_target else for_summary
    most = evaluated_samples * multiple
    if size <= most:
        return []
    subject = "the target is" if problem.has_test_target else "the final eval/* are"
    if size == evaluated_samples * for_summary + 1:
        share = "" if multiple == for_summary else f"{most:,} of "
        part = f"{share}the first {size - 1:,} test samples: for more, raise problem.evaluated_samples"
    else:
        fix = f"for all of them set problem.evaluated_samples={math.ceil(size / multiple)}"
        part = f"{most:,} of the {size:,} test samples: {fix}"
    return [f"{subject} measured on {part}"]
