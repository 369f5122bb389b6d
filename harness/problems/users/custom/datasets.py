"""Makes the dataset that a setting names, and counts the tokens of its samples."""

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import Any

import torch
from torch.utils.data import Subset, TensorDataset

from harness.environment.torch_private import tree_leaves
from harness.errors import UserError, require
from harness.problems.named.targets import make
from harness.problems.streams.alone import OneRank, act_as_reader, alone, lacks_variables
from harness.problems.streams.stream import Stream, is_stream
from harness.problems.users.custom.batches import Batches

_AT_ONCE = 256  # the number of samples that are read at a time to count their tokens


def open_dataset(node: dict[str, Any], field: str, seed: int, head_samples: int, epoch_samples: int | None) -> Any:
    """Return a map-style dataset unchanged, or wrap an iterable one in a `Stream` with the remaining arguments."""
    try:
        dataset = make(node, field)
    except UserError as error:
        # A dataset may ask for its rank before any worker exists: from the process group, or from torchrun's variables.
        reads_environment = lacks_variables(error)
        if "process group" not in str(error) and not reads_environment:
            raise
        # Make it again as rank 0 of 1. Both contexts provide a process group, and `act_as_reader` sets the variables.
        with act_as_reader(OneRank(), info=None) if reads_environment else alone(OneRank()):
            dataset = make(node, field)
        if reads_environment and not is_stream(dataset):
            raise  # only a stream may rely on these pretended variables, so report the first error
    if is_stream(dataset):
        return Stream(partial(make, node, field), field, seed, head_samples, epoch_samples)
    require(epoch_samples is None, "problem.epoch_samples", f"must be null, since {field} is no stream", epoch_samples)
    return dataset


def extreme_targets(dataset: Any, column: int = -1) -> torch.Tensor:
    """Return the indices of the samples with the smallest and the largest target; none unless targets are listed.

    Labels that a loss ignores, such as -100 or 255, are among these extremes, however rare they are.

    Args:
        column: the position of the targets among the tensors of a `TensorDataset`.
    """
    with suppress(TypeError, ValueError, RuntimeError, IndexError):  # the targets are not numbers, or differ in length
        targets = _read_listed_targets(dataset, column)
        targets = targets.reshape(len(dataset), -1)
        return torch.stack([targets.amin(1).argmin(), targets.amax(1).argmax()])
    return torch.empty(0, dtype=torch.int64)


def _read_listed_targets(dataset: Any, column: int) -> torch.Tensor:
    if isinstance(dataset, Subset):
        return _read_listed_targets(dataset.dataset, column)[dataset.indices]
    if isinstance(dataset, TensorDataset):
        return dataset.tensors[column]
    candidates = (getattr(dataset, name, None) for name in ("targets", "labels", "y"))
    return torch.as_tensor(next((targets for targets in candidates if isinstance(targets, list | torch.Tensor)), None))


def tokens_in(batch: tuple) -> int:
    """Return the number of tokens in a batch of `Batches.read`: the size of its first int64 matrix among the inputs."""
    for tensor in tree_leaves(batch[:2]):  # the model's positional and keyword arguments, without the target
        if tensor.dtype == torch.int64 and tensor.dim() == 2:
            return tensor.numel()
    return 0


def samples_with(
    tokens: float, batches: Batches, has_one_shape: Callable[[], bool], can_read_one: Callable[[], bool]
) -> int | None:
    """Return the number of samples that hold `tokens` tokens. A stream of varying lengths is read that far.

    Returns:
        None if samples have no tokens, or if their number depends on the order of a map-style dataset.
    """
    pair_tokens = tokens_in(batches.read([0, 1 % len(batches.dataset)]))  # samples 0 and 1, or the only one twice
    if not pair_tokens:
        return None
    if has_one_shape():
        return math.ceil(tokens / (pair_tokens // 2))
    if not isinstance(batches.dataset, Stream):
        return None
    # Count pairs of samples, with their padding, only if `collate_fn` cannot handle a single one.
    size = 1 if can_read_one() and tokens_in(batches.read([0])) else 2
    samples = chain.from_iterable(batches.dataset.batches(_AT_ONCE))
    position = 0
    while tokens > 0:
        indices = list(range(position, position + size))
        tokens -= tokens_in(batches.collate(list(islice(samples, size)), indices))
        position += size
    return position
