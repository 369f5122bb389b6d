"""Notices if a worker, or the caller of `result.model`, has made other data than the process that evaluates a run.

Each process makes the user's dataset itself. It reads the same few samples with the same random numbers, and reduces
each tensor to a weighted sum. Unlike hashes, such sums can be compared between processors that round differently.
"""

import random
import sys
from collections.abc import Iterable, Mapping
from typing import Any

import torch

from harness.environment.hash_seed import VARIABLE, get_seed_environment
from harness.environment.torch_private import tree_leaves
from harness.environment.wandb_calls.routing import EARLY, send_calls_to
from harness.errors import UserError, guard_optional_check
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, get_dry_run_results
from harness.state.random_streams import GeneratorStates, forked_generators

MANIFEST_KEY = "quick_sample_sketch"
SKETCHED_SAMPLES = 16
REREADS = 16  # how often a worker reads samples that differ again, since an augmentation may be rare
SKETCHED_VALUES = 2**16  # of a larger tensor, at most this many evenly spaced values are summed
FLOAT_TOLERANCE = 1e-2  # as a fraction of the tensor's norm; it allows for the rounding of bfloat16
INTEGER_TOLERANCE = 1e-9

Sketch = list[tuple[float, float]]  # the sum of each tensor, and its tolerance
Draws = tuple[Any, ...]  # the states in which a read has left the global generators


@cached_on_problem
def keep_sketch(problem: Problem) -> Sketch:
    """Sketch this process's samples, and cache that on the problem for its workers; empty if two reads differ."""
    if problem.is_fake or not problem.runs_user_code or problem.training_stream is not None:
        return []
    sketch, draws = _read_samples(problem)
    return sketch if _is_repeatable(problem, sketch, draws) else []


def check_samples(problem: Problem) -> None:
    """Refuse to train if this process has other samples than the one that has called `keep_sketch`.

    Call it before anything else reads samples, since a cache that is full already hides that they are random.
    """
    expected = get_dry_run_results(problem).get((keep_sketch.__name__,))  # the cached result, if there is one
    if not expected:
        return
    actual, draws = _read_samples(problem)
    if not do_sketches_differ(expected, actual):
        return
    for _ in range(REREADS):  # samples that change between two reads are augmented, which proves nothing
        if not _is_repeatable(problem, actual, draws):
            return
    message = (
        "the training samples differ between the processes of this run, in their values or their order, so the workers "
        "do not share one dataset: seed its own random generators, and sort what it takes from a set or a folder"
    )
    if not problem._old_ways.only_warns_about_data:
        raise UserError(message)
    print(f"warning: {message}", file=sys.stderr)


def have_samples_changed(problem: Problem) -> bool:
    """Return whether the samples that `keep_sketch` has read are others by now, as those of a curriculum become."""
    sketch = get_dry_run_results(problem).get((keep_sketch.__name__,))
    return bool(sketch and do_sketches_differ(sketch, _sketch_samples(problem, problem.num_samples)))


def describe_samples(problem: Problem) -> dict[str, Any]:
    """Return the entry of a run's manifest with which a later process compares its data, if they load quickly."""
    sketch = get_dry_run_results(problem).get((keep_sketch.__name__,))
    if not (sketch and problem._loads_quickly):
        return {}
    hash_seed = get_seed_environment()[VARIABLE]
    return {MANIFEST_KEY: {"sums": sketch, "num_samples": problem.num_samples, "hash_seed": hash_seed}}


def has_other_samples(problem: Problem, manifest: Mapping[str, Any]) -> bool:
    """Return whether a run's manifest shows that the run had other samples than this process has."""
    entry = manifest.get(MANIFEST_KEY)
    return entry is not None and do_sketches_differ(entry["sums"], _sketch_samples(problem, entry["num_samples"]))


def warn_about_callers_samples(problem: Problem, manifest: Mapping[str, Any]) -> str:
    """Return a warning if this process has other samples than a run had; "" if it has the same, or none."""
    if not has_other_samples(problem, manifest):
        return ""
    entry = manifest[MANIFEST_KEY]
    return (
        "your code makes other training samples in this process than it did in the run, so the model may not fit your "
        f"labels or your test set: start Python with the run's hash seed, {VARIABLE}={entry['hash_seed']}, or train "
        "again with sorted(set(...)) in place of list(set(...)), and with a seed for each random split"
    )


def sketch_tensors(values: Iterable[Any]) -> Sketch:
    """Return the sketch of the dense tensors among some values."""
    sketch = []
    for value in values:
        if type(value) is not torch.Tensor or value.layout != torch.strided or value.is_nested or value.is_complex():
            continue
        stride = value.numel() // SKETCHED_VALUES + 1
        numbers = value.detach().flatten()[::stride].cpu().double().nan_to_num(0, 0, 0)
        weights = torch.arange(len(numbers), dtype=torch.float64).square().cos()  # irregular, but not random
        tolerance = FLOAT_TOLERANCE if value.is_floating_point() else INTEGER_TOLERANCE
        sketch.append((float(numbers @ weights), tolerance * float(numbers.norm())))
    return sketch


def do_sketches_differ(expected: Sketch, actual: Sketch) -> bool:
    """Return whether the sums of some tensor differ by more than rounding explains."""
    return any(abs(total - other) > tolerance for (total, tolerance), (other, _) in zip(expected, actual, strict=False))


def _is_repeatable(problem: Problem, sketch: Sketch, draws: Draws) -> bool:
    """Return whether another read equals an earlier one. A cache of augmented samples draws only in the first."""
    later_sketch, later_draws = _read_samples(problem)
    return later_draws == draws and not do_sketches_differ(sketch, later_sketch)


def _read_samples(problem: Problem) -> tuple[Sketch, Draws]:
    with guard_optional_check(), forked_generators(0), send_calls_to(EARLY):
        sketch = _gather_sketch(problem, problem.num_samples)
        states = GeneratorStates.now()
        return sketch, (states.cpu.tolist(), states.numpy, states.python)
    return [], ()  # reading has failed, and the guard has suppressed the error


def _sketch_samples(problem: Problem, num_samples: int) -> Sketch:
    with guard_optional_check(), forked_generators(0), send_calls_to(EARLY):  # a caller may even have no data
        return _gather_sketch(problem, num_samples)
    return []  # reading has failed, and the guard has suppressed the error


def _gather_sketch(problem: Problem, num_samples: int) -> Sketch:
    if problem.has_rows:
        samples = random.Random(0).sample(range(num_samples), min(num_samples, SKETCHED_SAMPLES))
        return sketch_tensors(problem.gather(torch.tensor(sorted(samples), dtype=torch.int32)))
    return sketch_tensors(tree_leaves([getattr(problem, name) for name in problem.loss_reads]))
