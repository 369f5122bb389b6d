"""Weights a worker's gradients by the size of its shard, for `data.weights=size`.

    n_i: the samples of worker i;  f_i: their mean loss;  s_i: the worker's fraction of all batches

    train/loss = sum (n_i / n) f_i
    training minimises sum s_i w_i f_i,  so the weight of worker i is  w_i = (n_i / n) / s_i

The weight is applied where the backward pass begins. So it reaches every algorithm, and losses keep their values.
"""

import copy
from collections.abc import Callable
from functools import partial
from typing import Any

import torch

from harness.problems.base import Problem
from harness.problems.native_loss import NativeLoss

# Until its own batches show otherwise, an asynchronous worker is taken to be as fast as the others.
PRIOR_BATCHES = 10


def estimate_batch_fraction(own_samples: int, all_samples: float, batch_size: int, num_workers: int) -> float:
    """Return an asynchronous worker's fraction of all batches, from the samples that have been claimed so far.

    >>> estimate_batch_fraction(0, 0, 8, 4), round(estimate_batch_fraction(10_000, 100_000, 8, 4), 3)
    (0.25, 0.1)
    """
    prior = PRIOR_BATCHES * batch_size
    return (own_samples + prior) / (all_samples + prior * num_workers)


def weigh_gradients(problem: Problem, find_weight: Callable[[], float]) -> Problem:
    """Return a copy of a problem in which the gradient of every loss is multiplied by `find_weight()`."""
    weighted = copy.copy(problem)
    # These methods stay bound to the original. So a loss that calls `objective` is weighted once, and the worker's
    # reader, which knows only the original, still serves the rows.
    vars(weighted)["rows_of"] = problem.rows_of
    for name in ("loss", "objective", "objective_of_part"):
        if hasattr(problem, name):
            vars(weighted)[name] = partial(_compute_loss, getattr(problem, name), find_weight)
    if isinstance(problem, NativeLoss):  # this shortcut has no loss to weight; the native pass still runs in `loss`
        vars(weighted)["add_gradient_natively"] = lambda model, samples: False
    return weighted


def _compute_loss(compute: Callable[..., Any], find_weight: Callable[[], float], *args: Any, **kwargs: Any) -> Any:
    loss = compute(*args, **kwargs)
    if isinstance(loss, torch.Tensor) and loss.requires_grad:
        loss.register_hook(lambda gradient: gradient * find_weight())
    return loss
