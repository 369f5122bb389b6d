"""Records on which samples a run has measured the `train/loss` of a stream, so that two ways are never compared.

The loss is measured on a fair sample. A run whose manifest says that it has used the first samples goes on doing so
when it is resumed.
"""

from collections.abc import Mapping
from typing import Any

lazy from harness.problems.base import Problem

KEY = "stream_samples"  # the key in a manifest. Its value is one of the two below
FAIR = "fair"
FIRST = "first"


def describe_stream_loss(problem: Problem) -> dict[str, str]:
    """Return the manifest's entry. There is none unless a training stream has more samples than are evaluated."""
    stream = None if problem.is_fake else problem.training_stream
    if stream is None:
        return {}
    if problem._old_ways.has_first_training_samples:
        return {KEY: FIRST}
    return {KEY: FAIR} if stream.training_sample.num_read > len(stream) else {}


def has_same_samples(problem: Problem, manifest: Mapping[str, Any]) -> bool:
    """Return whether a recorded run on a problem has measured `train/loss` on the samples that are used now."""
    return describe_stream_loss(problem).get(KEY) in (None, manifest.get(KEY))
