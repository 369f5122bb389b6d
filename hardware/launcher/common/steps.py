"""Count the steps of a script: those that it marks, else those of its optimizers, else its updates of parameters.

Several optimizers that step in turn make one step, which ends with the first of them. Without an optimizer, a step ends
at the first backward pass after an update, so the script's last update is not counted.
"""

import os
import sys
import threading
from collections.abc import Callable
from functools import wraps
from typing import Any

import torch
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from hardware.launcher.common.updates import Updates, has_optimizer
from harness.environment.patching import patch

MARK = "call twinclock.mark_step() at the end of each step"
_PATIENCE = 64  # with --steps, a note is printed if this many backward passes have not ended any step
_counting = list["StepCounter"]()  # the open counters of this process


class StepLimitReached(BaseException):
    """Ends a script that has taken the steps that `--steps` asks for."""


def mark_step() -> None:
    """End a step of a script under `twinclock launch`; elsewhere do nothing.

    Call it in every rank. From the first call on, the steps of optimizers do not count.
    """
    for steps in _counting:
        steps.mark()


class StepCounter:
    """Counts the steps of this process's main thread from now on.

    There are three sources of steps: `mark`, the hooks of optimizers, and updates that are noticed at a backward pass.
    Each source is ignored as soon as one before it in this list has occurred. Optimizers that step in turn, such as
    Muon for matrices and AdamW for the rest, take one step together. An optimizer that calls another one counts once.

    Args:
        ended: is called at the end of each step, with the updated parameters in a list or in nested lists.
        limit: the number of steps after which `StepLimitReached` is raised; None for no limit.
    """

    def __init__(self, ended: Callable[[list[Any]], None], limit: int | None = None) -> None:
        self.count = 0  # the steps that have ended
        self._ended = ended
        self._limit = limit
        self._owner = os.getpid(), threading.get_ident()
        self._has_begun = False  # whether an optimizer has begun a `step()` that `_after_step` has yet to handle
        self._is_marked = False  # whether the script has ever called `mark_step`
        self._is_in_backward = False
        self._stepped = set[int]()  # the ids of the optimizer that ended the last step, and of those that followed it
        self._hooks = (
            register_optimizer_step_pre_hook(self._before_step),
            register_optimizer_step_post_hook(self._after_step),
        )
        self._updates = Updates()
        self._infers = True  # whether steps are inferred from updates of parameters, for lack of an optimizer
        self._passes = 0  # the backward passes so far
        self._backward = torch.autograd.backward
        self._patches = [
            patch(torch.autograd, "backward", self._wrap_backward(self._backward)),
            patch(torch.autograd, "grad", self._wrap_backward(torch.autograd.grad)),
        ]
        _counting.append(self)

    def close(self) -> None:
        """Stop counting."""
        _counting.remove(self)
        self._stop_watching()
        for hook in self._hooks:
            hook.remove()

    def mark(self) -> None:
        """End a step, unless this is the first mark and the hook of an optimizer has already counted that step."""
        if self._is_owner():
            is_counted = not self._is_marked and bool(self._stepped)
            self._is_marked = True
            self._stop_watching()
            if not is_counted:
                self._end_step(self._updates.parameters())

    def _is_owner(self) -> bool:
        return (os.getpid(), threading.get_ident()) == self._owner

    def _before_step(self, *_: Any) -> None:
        self._has_begun = not self._is_marked  # the next `_after_step` clears it, so nested optimizers count once

    def _after_step(self, optimizer: Optimizer, *_: Any) -> None:
        """End a step, unless the optimizer only follows another one: in the order A, B, A, B, only A ends steps."""
        if not self._has_begun or not self._is_owner():
            return
        self._has_begun = False
        if not self._stepped:  # the first step of any optimizer: backward passes need no more watching
            self._stop_watching()
        elif id(optimizer) not in self._stepped:  # a follower; an optimizer that steps again begins the next round
            self._stepped.add(id(optimizer))
            return
        self._stepped = {id(optimizer)}
        self._end_step([group["params"] for group in optimizer.param_groups])

    def _end_step(self, parameters: list[Any]) -> None:
        self.count += 1
        self._ended(parameters)
        if self._limit is not None and self.count >= self._limit:
            raise StepLimitReached

    def _wrap_backward(self, differentiate: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function that runs a backward pass, and before it ends a step if parameters were updated."""

        @wraps(differentiate)
        def call(*arguments: Any, **options: Any) -> Any:
            has_explicit_steps = bool(self._stepped) or self._is_marked
            if self._is_in_backward or has_explicit_steps or not self._is_owner():
                return differentiate(*arguments, **options)
            self._before_backward()
            if self._infers and differentiate is self._backward:  # `autograd.grad` leaves no `.grad` to watch
                self._updates.watch(arguments[0] if arguments else options.get("tensors"))
            self._is_in_backward = True
            try:
                return differentiate(*arguments, **options)
            finally:
                self._is_in_backward = False
                self._updates.note()  # the state with which the next backward pass is compared

        return call

    def _before_backward(self) -> None:
        """End a step if a script without an optimizer has updated its parameters since the last backward pass."""
        if self._infers and self._updates.have_happened():
            is_first_update = self.count == 0
            if is_first_update and has_optimizer():  # a slow search, so it is made only once
                self._infers = False
            else:
                if is_first_update:
                    _print_note(
                        "the script has no torch.optim.Optimizer, so a step ends at the first backward pass after its "
                        f"parameters were updated or their gradients cleared; if that is wrong, {MARK}"
                    )
                self._end_step(self._updates.parameters())
        if self._passes == _PATIENCE and self.count == 0 and self._limit is not None:
            _print_note(f"no step has ended in {_PATIENCE} backward passes, and only steps stop the script: {MARK}")
        self._passes += 1

    def _stop_watching(self) -> None:
        """Stop wrapping `autograd.backward` and `autograd.grad`, unless the script has replaced them in turn."""
        for replacement in self._patches:
            if not replacement.is_overwritten():
                replacement.undo()


def _print_note(sentence: str) -> None:
    print(f"note: {sentence}", file=sys.stderr, flush=True)
