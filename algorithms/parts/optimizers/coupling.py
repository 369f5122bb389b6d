"""Detects optimizers whose update of one parameter depends on other parameters, as Prodigy's step size does.

No trial can prove that an optimizer has no such coupling: the coupling may begin after a warm-up, or only when a norm
is large. So an optimizer gets a part of the model only if it `is_per_tensor`. Any other optimizer gets all parameters,
on each rank.

That has a price: ZeRO-1 shards no state, only one of several parameter servers works, and the stages of a pipeline
all-reduce the whole model in each step. A user's `per_tensor=true` is tested by a trial before the run, and not later.
"""

import torch
from torch import nn

from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.torch_optimizers import TorchOptimizer
from harness.core.worker import Worker
from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError
from harness.state.random_streams import forked_generators

_TRIED_STEPS = 40
_MARK = "whole_optimizer"  # a checkpoint has this key if its optimizer state is that of the whole model


def takes_whole_model(optimizer: Optimizer, worker: Worker) -> bool:
    """Return whether a rank that should update a shard of the model must give the optimizer the whole model.

    Every rank calls this once, before its first batch.
    """
    if optimizer.is_per_tensor:
        return False
    # Older versions gave every optimizer a shard. A run that resumes their checkpoint goes on with shards, if it can.
    if worker.state.is_resumed and not worker.state.has_saved(_MARK):
        with worker.clock.paused():
            if is_seen_to_couple(optimizer):
                reason = "combines several parameters, and the checkpoint has its state for shards of the model"
                raise UserError(f"algorithm/optimizer {reason}: start a new run")
        return False
    worker.state.track(**{_MARK: {}})  # only puts the key into this run's checkpoints
    return True


def notes_of_coupling(optimizer: Optimizer, num_parts: int, effect: str) -> list[str]:
    """Return a warning that states `effect`, if the optimizer will get the whole model and not one of `num_parts`.

    Raises:
        UserError: if the optimizer is declared `is_per_tensor`, but a dry run shows that it couples parameters.
    """
    if num_parts == 1 or optimizer.is_elementwise:
        return []
    if not optimizer.is_per_tensor:
        has_setting = isinstance(optimizer, TorchOptimizer)
        promise = "set ++algorithm.optimizer.per_tensor=true" if has_setting else "let its `is_per_tensor` return True"
        fix = f"if it updates each tensor by itself, {promise}"
        return [f"algorithm/optimizer may combine several parameters, so {effect}: {fix}"]
    if isinstance(optimizer, TorchOptimizer) and optimizer.per_tensor and is_seen_to_couple(optimizer):
        reason = "the optimizer's update of one parameter depends on others"
        raise UserError(f"algorithm.optimizer.per_tensor must be false, since {reason}, got true")
    return []


def is_seen_to_couple(optimizer: Optimizer) -> bool:
    """Return whether the steps of a small matrix change when the gradients of a second matrix change."""
    with _disable_current_modes():  # the trial needs real values, even in a run with fake tensors
        beside_small = _run_trial(optimizer, other_scale=1e-3)
        beside_large = _run_trial(optimizer, other_scale=1e3)
        return not torch.allclose(beside_small, beside_large, rtol=0, atol=0, equal_nan=True)


def _run_trial(optimizer: Optimizer, other_scale: float) -> torch.Tensor:
    """Train two small matrices on noisy gradients, the second one's scaled by `other_scale`, and return the first."""
    with forked_generators(0):
        matrix = nn.Parameter(torch.randn(4, 4))
        other = nn.Parameter(torch.randn(4, 4))
        bound = optimizer.bind({"one": matrix, "other": other}, 0.1)
        for _ in range(_TRIED_STEPS):
            matrix.grad = 1 + torch.randn(4, 4)
            other.grad = other_scale * (1 + torch.randn(4, 4))
            bound.step(0.1)
    return matrix.detach()
