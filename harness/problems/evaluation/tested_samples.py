"""How much of a problem's test set is evaluated.

A small subset is enough for a curve, but not for a target. On 1,024 samples an accuracy is off by about a point, which
can move the time to that accuracy by a third. All seeds share this error, so no interval would show it.
"""

import math

from harness.problems.base import Problem

# With a target on the test set, up to this multiple of `evaluated_samples` is evaluated. With the defaults that is all
# of the usual test sets of images, while the held-out tenth of a large corpus cannot stall a run.
FOR_TARGET = 64


def count_tested_samples(problem: Problem, evaluated_samples: int) -> int:
    """Return the largest number of test samples that an evaluation uses."""
    return evaluated_samples * (FOR_TARGET if problem.has_test_target else 1)


def note_untested_samples(problem: Problem, evaluated_samples: int, size: int | None) -> list[str]:
    """Return a note if a target is measured on only a part of the test set.

    Args:
        size: the number of test samples; None for a stream of which only the first `evaluated_samples` are read.
    """
    most = count_tested_samples(problem, evaluated_samples)
    if not problem.has_test_target or (size is not None and size <= most):
        return []
    if size is None:
        part = f"the first {evaluated_samples:,} samples of the test stream: for more, raise problem.evaluated_samples"
    else:
        fix = f"for all of them set problem.evaluated_samples={math.ceil(size / FOR_TARGET)}"
        part = f"{most:,} of the {size:,} test samples: {fix}"
    return [f"the target is measured on {part}"]
