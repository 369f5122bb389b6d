"""Finds the runs that pay for autograd while their rivals do not.

On a problem with a native pass (harness/problems/native_loss.py), autograd's bookkeeping is a large part of a small
step. A contest that mixes both ways then measures how the gradient was called for, besides the algorithms.
"""

from collections.abc import Sequence

from harness.compare.reading.run import ComparedRun
from harness.terminal.caveats import AUTOGRAD

SKIPS = "run/skips_autograd"  # a run lacks this key if it had no choice


def add_caveat_on_autograd(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return one problem's runs, with a caveat for those that use autograd if a rival on their clock skips it."""
    skipping_kinds = {run.kind for run in runs if run.summary.get(SKIPS)}
    noted = []
    for run in runs:
        rivals = ""
        if run.kind in skipping_kinds:
            rivals = "other rows skip"
        elif run.baseline and run.baseline.summary.get(SKIPS):
            rivals = "the baseline skips"
        if rivals and run.summary.get(SKIPS) is False:
            sentence = f"each step pays for autograd, which {rivals} on this problem"
            noted.append(run.changed(summary={**run.summary, AUTOGRAD: sentence}))
        else:
            noted.append(run)
    return noted
