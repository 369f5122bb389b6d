"""Lets an algorithm declare which passes over micro-batches, and which whole steps, do equal work.

Real hardware, and a simulator that computes values, run every pass. With fake tensors a pass has no result but its time
and memory, so the simulator records one of them and replays it for the others (hardware/simulated/prediction/replay).

The caller promises that a step's passes over micro-batches of one size are equal, except the first and, with
`last_differs`, the last. The only side effect of the equal passes must be to accumulate gradients.
"""

import threading
from collections.abc import Callable, Hashable, Iterator, Sequence, Sized
from contextlib import contextmanager


class StagePasses:
    """Runs the forward and backward passes of one pipeline stage, which interleave. This base class skips none."""

    def run[Result](self, part: str, micro_batch: int, compute: Callable[[], Result]) -> Result:
        """Run one part of a pass, and return the result of `compute`, which must consist of new tensors.

        Args:
            part: "forward", which comes first, or the name of a later part of the pass.
            micro_batch: the index of the micro-batch in this run of the pipeline schedule.
        """
        return compute()


class Repeats:
    """Decides which of several equal passes are run. This base class runs them all."""

    def passes[MicroBatch: Sized](
        self, micro_batches: Sequence[MicroBatch], owner: Hashable, last_differs: bool
    ) -> Iterator[MicroBatch]:
        """Yield the micro-batches whose passes must be run; see `equal_passes`."""
        return iter(micro_batches)

    def stage(self, num_micro_batches: int, splits_backward: bool) -> StagePasses:
        """Return the object that runs a pipeline stage's passes; see `stage_passes`."""
        return StagePasses()

    def step(self, owner: Hashable, take: Callable[[], object]) -> None:
        """Take a step; see `equal_step`."""
        take()


_EVERYTHING = Repeats()  # runs every pass; a thread uses it outside `decided_by`
_thread = threading.local()


def equal_passes[MicroBatch: Sized](
    micro_batches: Sequence[MicroBatch], owner: Hashable, last_differs: bool = False
) -> Iterator[MicroBatch]:
    """Yield the micro-batches of a step, for a loop that takes each through a forward and a backward pass.

    Args:
        owner: a key that is equal for loops that do the same work in every step, such as the loss function.
        last_differs: whether the last pass does more than the others, such as an all-reduce.
    """
    return getattr(_thread, "repeats", _EVERYTHING).passes(micro_batches, owner, last_differs)


def stage_passes(num_micro_batches: int, splits_backward: bool) -> StagePasses:
    """Return the object through which a stage runs its passes over micro-batches of equal size.

    Only the first micro-batch's passes may differ from the others.

    Args:
        splits_backward: whether the gradients of inputs and of weights are computed in separate passes.
    """
    return getattr(_thread, "repeats", _EVERYTHING).stage(num_micro_batches, splits_backward)


def equal_step(owner: Hashable, take: Callable[[], object]) -> None:
    """Call `take`, which runs a whole training step: the passes, the collectives and the optimizer's update.

    With fake tensors the call may be skipped, so `take` must change nothing but the values of tensors.

    Args:
        owner: a key that is equal for calls that do the same work, such as a replica and the size of its batch. Only
            the first calls may differ from the others.
    """
    getattr(_thread, "repeats", _EVERYTHING).step(owner, take)


@contextmanager
def decided_by(repeats: Repeats) -> Iterator[None]:
    """Let `repeats` choose which passes and steps the calling thread runs, until the context ends."""
    _thread.repeats = repeats
    try:
        yield
    finally:
        del _thread.repeats
