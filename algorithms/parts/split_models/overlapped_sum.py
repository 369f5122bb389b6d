"""Sums the gradients of replicas during the last backward pass of a step, as DDP does (Li et al., arXiv:2006.15704).

All ranks start the buckets in one order, from the last parameters to the first. A bucket with an unused parameter, and
all that follow it, start after the pass.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch
import torch.distributed as dist

from algorithms.parts.split_models.flat_parameters import slots_of
from algorithms.parts.split_models.local_parameters import LocalParameter
from harness.errors import UserError
from harness.problems.batch import Samples

BUCKET_BYTES = 25 * 2**20  # of weights: the default of DDP, and of nanotron's ddp_bucket_cap_mb


class OverlappedSum:
    """All-reduces a flat gradient in buckets of whole parameters. Call `bind` before the first pass.

    Each step calls `run` once, and then `reset`. During the last pass of `run`, a hook notes each finished gradient and
    starts the buckets that are complete. The earlier passes run inside `hold_buckets`, where the hook does nothing.

    Args:
        setting: the name of the setting that asks for the overlap, for error messages.
    """

    def __init__(self, parameters: Sequence[LocalParameter], replicas: dist.ProcessGroup, setting: str) -> None:
        self._parameters = parameters
        self._replicas = replicas
        self._setting = setting
        self._buckets: list[tuple[set[str], torch.Tensor]] = []  # the names of its parameters, and its gradient's view
        self._complete = set[str]()  # the parameters whose gradients are final in this step
        self._started: list[Any] = []  # the all-reduces of this step, in the order of `_buckets`
        self._is_last_pass = False
        self.marked: list[str] = []  # the parameters that this rank has not used in this step

    def bind(self, gradient: torch.Tensor, mark_unused: Callable[[], list[str]]) -> None:
        """Cut the flat gradient into buckets, and watch the parameters.

        Args:
            mark_unused: fills the gradients that no pass has written with -0.0 (`step/unused.py`), and returns the
                names of their parameters.
        """
        self._mark_unused = mark_unused
        names = set[str]()
        stop = len(gradient)
        for parameter, slot in reversed(list(zip(self._parameters, slots_of(self._parameters), strict=True))):
            parameter.tensor.register_post_accumulate_grad_hook(partial(self._note_gradient, slot.name))
            names.add(slot.name)
            if parameter is self._parameters[0] or (stop - slot.start) * parameter.tensor.itemsize >= BUCKET_BYTES:
                self._buckets.append((names, gradient[slot.start : stop]))
                names = set()
                stop = slot.start

    def run(self, run_passes: Callable[[Samples], None], batch: Samples) -> None:
        """Run the passes of a batch, and return once the gradient is the sum over all replicas."""
        if self._started:
            raise UserError(f"{self._setting}=true allows one call of replica.backward in a step: set it to false")
        self._is_last_pass = True
        run_passes(batch)
        self._is_last_pass = False
        self.marked = self._mark_unused()
        self._complete.update(parameter.name for parameter in self._parameters)
        self._start_complete_buckets()
        for work in self._started:
            work.wait()

    @contextmanager
    def hold_buckets(self) -> Iterator[None]:
        """Start no bucket during a pass that is not the last."""
        self._is_last_pass = False
        yield
        self._is_last_pass = True

    def reset(self) -> None:
        """Begin a new step."""
        self._complete.clear()
        self._started.clear()

    def _note_gradient(self, name: str, _: torch.Tensor) -> None:
        if not self._is_last_pass:
            return
        if name in self._complete:
            raise UserError(f"{self._setting}=true needs the gradient of {name} once in a pass: set it to false")
        self._complete.add(name)
        self._start_complete_buckets()

    def _start_complete_buckets(self) -> None:
        for names, gradient in self._buckets[len(self._started) :]:
            if not names <= self._complete:
                break
            self._started.append(dist.all_reduce(gradient, group=self._replicas, async_op=True))
