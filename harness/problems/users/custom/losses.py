"""Chooses the copy of the user's loss that a call gets (harness/state/loss_state.py)."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any

import torch
from torch import nn

from harness.environment.torch_private import _disable_current_modes
from harness.inspection.losses.reductions import outside_of_loss
from harness.problems.named.targets import Target, imported
from harness.problems.users.custom.modules import build_loss
from harness.state.loss_state import RankLoss, get_rank_loss, keep_state, may_have_state, use_rank_loss
from harness.state.random_streams import forked_generators

_is_evaluating = ContextVar("whether the loss is being evaluated", default=False)


@contextmanager
def use_eval_mode() -> Iterator[None]:
    """Run a block in which the user's loss has its initial state, and is in eval mode."""
    token = _is_evaluating.set(True)
    try:
        with use_rank_loss(None):
            yield
    finally:
        _is_evaluating.reset(token)


class Losses:
    """The copies of `problem.loss` on one device. They are made anew, since a deep copy would keep the first's hooks.

    Attributes:
        first: the copy for dry runs, or for all calls if the loss has no state.
    """

    def __init__(self, setting: Target, dtype: str, device: torch.device, seed: int, is_fake: bool) -> None:
        self._setting = setting
        self._dtype = dtype
        self._device = device
        self._seed = seed
        with _disable_current_modes() if is_fake else nullcontext():
            self.first = self._build_copy()
        self._is_shared = is_fake or not may_have_state(self.first)
        self._evaluated: Callable | None = None  # a copy of its own, since evaluations run in another thread

    def build_for_rank(self) -> RankLoss | None:
        """Return a new copy for a rank to train with; None if all ranks can share one."""
        return None if self._is_shared else RankLoss(self._build_copy(), self._setting, self._device)

    def compute(self, outputs: Any, targets: Any) -> torch.Tensor:
        """Return the loss of a batch. Only a rank that trains changes the state of its copy."""
        if self._is_shared:
            return self.first(outputs, targets)
        with self._use_copy() as loss:
            return loss(outputs, targets)

    @contextmanager
    def _use_copy(self) -> Iterator[Callable]:
        rank_loss = get_rank_loss()
        if rank_loss is not None and rank_loss.setting == self._setting and rank_loss.device.type == self._device.type:
            yield rank_loss.function
        elif _is_evaluating.get():
            if self._evaluated is None:
                self._evaluated = outside_of_loss(self._build_copy)
            with keep_state(self._evaluated):
                if isinstance(self._evaluated, nn.Module):
                    self._evaluated.eval()
                yield self._evaluated
        else:
            with keep_state(self.first):
                yield self.first

    def _build_copy(self) -> Callable:
        node = imported(self._setting, "problem.loss")
        with forked_generators(self._seed):
            return build_loss(node, self._dtype, self._device)
