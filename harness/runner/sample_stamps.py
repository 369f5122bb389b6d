"""Stamps what a user's datasets return, which shows an edit of data that native code reads, such as an HDF5 file.

A stamp has the number of samples, and sums of some of them. The sums are rounded, so that the last bits of a value,
which may depend on the number of threads, do not count. Of samples that differ between two reads, only the number does.
"""

import math
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

import torch

from harness.data_files.stamps import joined
from harness.environment.torch_private import tree_leaves
from harness.environment.wandb_calls.routing import EARLY, send_calls_to
from harness.errors import guard_optional_check
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem
from harness.problems.evaluation.classes import subset
from harness.problems.streams.stream import Stream
from harness.problems.users.custom.batches import Batches
from harness.problems.users.custom.supervised import Supervised
from harness.state.batch_objects import find_tensors, unwrap_row
from harness.state.random_streams import forked_generators
from twinclock_imports.users_modules import is_ours

STAMPED_SAMPLES = 256  # of a dataset that is read sample by sample, this many count
STAMPED_VALUES = 2**22  # of a larger tensor, about this many values count, in evenly spaced rows
_BATCH_SAMPLES = 4  # other checks read batches of this size too
_LEVELS = 10_000  # a sum is rounded to the norm of its values divided by this number


@cached_on_problem
def stamp_samples(problem: Problem) -> dict[str, str]:
    """Return a stamp of each of the user's datasets, by the setting that names it."""
    if problem.is_fake:
        return {}
    stamps = {}
    with guard_optional_check(), send_calls_to(EARLY):
        if isinstance(problem, Supervised):
            for name in ("dataset", "test_dataset") if problem.test_dataset else ("dataset",):
                stamps[f"problem.{name}"] = _stamp_dataset(problem._batches(name))
        elif not is_ours(type(problem).__module__):
            stamps["the problem's data"] = _stamp_own_problem(problem)
    return stamps


def _stamp_dataset(batches: Batches) -> str:
    dataset = batches.dataset
    if isinstance(dataset, Stream):
        sums = _sum_batches(batches.read, len(dataset)) if dataset.is_repeatable else ""
        return f"{dataset.length} {sums}"
    sums = _sum_tensors([batches.columns]) if batches.columns else _sum_batches(batches.read, len(dataset))
    return f"{len(dataset)} {sums}"


def _stamp_own_problem(problem: Problem) -> str:
    def gather(indices: list[int]) -> tuple[torch.Tensor, ...]:
        return problem.gather(torch.tensor(indices, dtype=torch.int32))

    if problem.loss_reads or not problem.has_rows:
        sums = _sum_tensors([[getattr(problem, name) for name in problem.loss_reads]])
    else:
        sums = _sum_batches(gather, problem._num_at_hand)
    return f"{problem.num_samples} {sums}"


def _sum_batches(read: Callable[[list[int]], Any], num_samples: int) -> str:
    """Return a hash of the sums of some random samples; "" if a second read gives other sums."""
    samples = subset(num_samples, STAMPED_SAMPLES, seed=0)
    batches = samples.tensor_split(math.ceil(len(samples) / _BATCH_SAMPLES))  # no batch is left with a single sample
    readings = set()
    for _ in range(2):
        with forked_generators(0):
            readings.add(_sum_tensors(read(batch.tolist()) for batch in batches))
    return readings.pop() if len(readings) == 1 else ""


def _sum_tensors(batches: Iterable[Any]) -> str:
    """Return a hash of the dense tensors in some batches. Each part of a batch has one sum over all batches."""
    checksum = 0  # of all integers
    sums = defaultdict[int, float](float)  # of the floating-point values, by the position of their tensor in a batch
    squares = defaultdict[int, float](float)
    generator = torch.Generator().manual_seed(0)
    for batch in batches:
        for position, tensor in enumerate(find_tensors(list(map(unwrap_row, tree_leaves(batch))))):
            if tensor.layout != torch.strided or tensor.is_nested or tensor.is_complex():
                continue
            numbers = torch.atleast_1d(tensor.detach())[:: tensor.numel() // STAMPED_VALUES + 1].flatten().cpu()
            if not numbers.is_floating_point():
                checksum = zlib.crc32(numbers.numpy().tobytes(), checksum)
                continue
            numbers = numbers.double().nan_to_num(0, 0, 0)
            weights = torch.rand(len(numbers), generator=generator, dtype=torch.float64) - 0.5
            sums[position] += float(numbers @ weights)
            squares[position] += float(numbers @ numbers)
    rounded = [f"{square:.4g} {round(_LEVELS * sums[part] / (square**0.5 or 1))}" for part, square in squares.items()]
    return joined([str(checksum), *rounded])
