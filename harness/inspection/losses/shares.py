"""Tests from outside how the halves of a batch add up to the whole. These tests never look into the loss.

If a loss divides by a count, in whatever spelling, there is one share s between 0 and 1 for which

    whole = s * first half + (1 - s) * second half

holds for both the gradient and the value. No share gives the gradient of in-batch negatives or of Dice over the batch.
One gives the gradient of the logarithm of a mean, but not its value.
"""

from collections.abc import Sequence

import torch
from torch import Tensor

from harness.inspection.losses.dry_runs import DryRuns, Read

_ROUNDINGS = 4  # values count as equal if they differ by at most this many machine epsilons
_UNEXPLAINED = 0.1  # the share must leave at most this part of the gap between the whole and the mean of its halves


def find_share(passes: DryRuns, batches: Sequence[Read]) -> float | None:
    """Return the share with which two halves give the loss of their whole batch; None if there is none.

    Args:
        batches: the first half, the second half and the whole.
    """
    values = []
    gradients = []
    for batch in batches:
        loss = passes.forward(batch).loss
        values.append(float(loss.detach().nan_to_num()))  # a half without labels may divide 0 by 0
        gradients.append([part.double().nan_to_num() for part in passes.gradient(loss)])
    first, second, whole = gradients

    # The share is the least-squares solution of whole - second = s * (first - second).
    between_halves = _subtract(first, second)
    share = float(_multiply(_subtract(whole, second), between_halves) / _multiply(between_halves, between_halves))
    if not -passes.tolerance <= share <= 1 + passes.tolerance:
        return None
    combined = [part + share * step for part, step in zip(second, between_halves, strict=True)]
    if passes.difference(combined, whole):
        return None

    first_value, second_value, whole_value = values
    gap = abs(whole_value - (first_value + second_value) / 2)
    error = abs(whole_value - share * first_value - (1 - share) * second_value)
    rounding = _ROUNDINGS * passes.epsilon * max(map(abs, values))
    return min(1.0, max(0.0, share)) if error <= _UNEXPLAINED * gap + rounding else None


def is_mean_of_halves(passes: DryRuns, samples: Sequence[int]) -> bool:
    """Return whether the value of a batch's loss is the mean of its halves' values."""
    first, second, whole = (float(passes.forward(batch).loss.detach()) for batch in passes.batches(samples))
    return abs(whole - (first + second) / 2) <= passes.tolerance * max(abs(first), abs(second))


def _subtract(first: Sequence[Tensor], second: Sequence[Tensor]) -> list[Tensor]:
    return [left - right for left, right in zip(first, second, strict=True)]


def _multiply(first: Sequence[Tensor], second: Sequence[Tensor]) -> Tensor:
    """Return the inner product of two gradients."""
    return torch.stack([(left * right).sum() for left, right in zip(first, second, strict=True)]).sum()
