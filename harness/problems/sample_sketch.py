"""Notices if a worker's process has made other data than the process that evaluates its model.

Each process makes the user's dataset itself. It reads the same few samples with the same random numbers, and reduces
each tensor to a weighted sum. Unlike hashes, such sums can be compared between processors that round differently.
"""

from collections.abc import Iterable
from typing import Any

import torch

from harness.environment.wandb_calls.routing import EARLY, send_calls_to
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, get_dry_run_results
from harness.state.random_streams import forked_generators

SKETCHED_SAMPLES = 16
SKETCHED_VALUES = 2**16  # about this many values of a larger tensor count
FLOAT_TOLERANCE = 1e-2  # as a fraction of the tensor's norm; it allows for the rounding of bfloat16
INTEGER_TOLERANCE = 1e-9

Sketch = list[tuple[float, float]]  # the sum of each tensor, and its tolerance


@cached_on_problem
def keep_sketch(problem: Problem) -> Sketch:
    """Sketch this process's samples for its workers. The result is empty if they differ each time they are read."""
    if problem.is_fake or not (problem.runs_user_code and problem.has_rows) or problem.training_stream is not None:
        return []
    sketch = _sketch_samples(problem)
    return [] if do_sketches_differ(sketch, _sketch_samples(problem)) else sketch


def warn_about_other_samples(problem: Problem) -> str:
    """Return a warning if this process has other samples than the one that has called `keep_sketch`, or else ""."""
    expected = get_dry_run_results(problem).get((keep_sketch.__name__,))
    if not expected or not do_sketches_differ(expected, _sketch_samples(problem)):
        return ""
    return (
        "the training samples differ between the processes of this run, so the model is evaluated on other data than "
        "it trains on: write sorted(set(...)) in place of list(set(...)), and seed the dataset's own random generators"
    )


def sketch_tensors(values: Iterable[Any]) -> Sketch:
    """Return the sketch of the dense tensors among some values."""
    sketch = []
    for value in values:
        if type(value) is not torch.Tensor or value.layout != torch.strided or value.is_nested or value.is_complex():
            continue
        stride = value.numel() // SKETCHED_VALUES + 1
        numbers = value.detach().flatten()[::stride].cpu().double().nan_to_num(0, 0, 0)
        weights = torch.arange(len(numbers), dtype=torch.float64).square().cos()
        tolerance = FLOAT_TOLERANCE if value.is_floating_point() else INTEGER_TOLERANCE
        sketch.append((float(numbers @ weights), tolerance * float(numbers.norm())))
    return sketch


def do_sketches_differ(expected: Sketch, actual: Sketch) -> bool:
    """Return whether the sums of some tensor differ by more than rounding explains."""
    return any(abs(total - other) > tolerance for (total, tolerance), (other, _) in zip(expected, actual, strict=False))


def _sketch_samples(problem: Problem) -> Sketch:
    samples = torch.randint(problem.num_samples, (SKETCHED_SAMPLES,), generator=torch.Generator().manual_seed(0)).int()
    try:
        with forked_generators(0), send_calls_to(EARLY):
            return sketch_tensors(problem.gather(samples))
    except Exception:  # training may never see this batch, and reports a bad sample itself
        return []
