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
        if "process group" not in str(error) and not lacks_variables(error):
            raise
        # The dataset has asked for its rank, so make it again as the only rank.
        with act_as_reader(OneRank(), None) if lacks_variables(error) else alone(OneRank()):
            dataset = make(node, field)
        if lacks_variables(error) and not is_stream(dataset):
            raise  # only a stream may rely on the pretended variables
    if is_stream(dataset):
        return Stream(partial(make, node, field), field, seed, head_samples, epoch_samples)
    require(epoch_samples is None, "problem.epoch_samples", f"must be null, since {field} is no stream", epoch_samples)
    return dataset


def extreme_targets(dataset: Any, column: int = -1) -> torch.Tensor:
    """Return the samples with the smallest and the largest target; none unless the dataset lists its targets.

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
    """Return the number of tokens in a batch's first input of integer sequences; 0 if there is no such input."""
    inputs = tree_leaves(batch[:2])  # the positional and the keyword arguments that `Batches.read` returns
    return next((tensor.numel() for tensor in inputs if tensor.dtype == torch.int64 and tensor.dim() == 2), 0)


def samples_with(tokens: float, batches: Batches, has_one_shape: Callable[[], bool]) -> int | None:
    """Return the number of samples that hold `tokens` tokens. A stream of varying lengths is read that far.

    Returns:
        None if samples have no tokens, or if their number depends on the order of a map-style dataset.
    """
    pair_tokens = tokens_in(batches.read([0, 1 % len(batches.dataset)]))
    if not pair_tokens:
        return None
    if has_one_shape():
        return math.ceil(tokens / (pair_tokens // 2))
    if not isinstance(batches.dataset, Stream):
        return None
    size = 2  # the number of samples that are collated together for counting
    with suppress(UserError):  # a collate_fn may need pairs, whose padding then counts
        size = 1 if tokens_in(batches.read([0])) else 2
    samples = chain.from_iterable(batches.dataset.batches(_AT_ONCE))
    position = 0
    while tokens > 0:
        tokens -= tokens_in(batches.collate(list(islice(samples, size)), list(range(position, position + size))))
        position += size
    return position
