"""Count the steps of a script through torch's hooks for all optimizers."""

import os
import threading
from collections.abc import Callable
from typing import Any

from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook


class Stopped(BaseException):
    """Ends a script that has taken the steps that `--steps` asks for."""


class Steps:
    """Counts the optimizer steps of this process's main thread from now on.

    Optimizers that step in turn, such as Muon for matrices and AdamW for the other parameters, take one step together,
    which ends with the first of them. An optimizer that calls another one counts once.

    Args:
        ended: is called with the optimizer at the end of each step.
        limit: the number of steps after which `Stopped` is raised; None for no limit.

    Attributes:
        count: the number of steps that have ended.
    """

    def __init__(self, ended: Callable[[Optimizer], None], limit: int | None = None) -> None:
        self.count = 0
        self._ended, self._limit = ended, limit
        self._owner = os.getpid(), threading.get_ident()
        self._has_begun = False
        self._stepped = set[int]()  # the optimizers that have stepped since the end of the last step
        self._hooks = register_optimizer_step_pre_hook(self._before), register_optimizer_step_post_hook(self._after)

    def close(self) -> None:
        """Stop counting."""
        for hook in self._hooks:
            hook.remove()

    def _before(self, *_: Any) -> None:
        self._has_begun = True

    def _after(self, optimizer: Optimizer, *_: Any) -> None:
        if not self._has_begun or (os.getpid(), threading.get_ident()) != self._owner:
            return
        self._has_begun = False
        if self._stepped and id(optimizer) not in self._stepped:
            self._stepped.add(id(optimizer))
            return
        self._stepped = {id(optimizer)}
        self.count += 1
        self._ended(optimizer)
        if self._limit is not None and self.count >= self._limit:
            raise Stopped
