"""Frees the tensors that a pipeline's stages have sent, as Megatron-LM does.

Except for 1F1B, torch's schedules wait for their sends at the end of a step, and a send keeps its tensor until then.
All schedules also keep a stage's output until its backward pass, which needs only the output's autograd node.

Here a worker holds at most two tensors that it has sent in each direction, and waits for the older one when it
sends a third. Only the stages of a language model also drop their output once it is sent.
"""

from collections import deque
from typing import Any, override

import torch
import torch.distributed as dist

from harness.environment.torch_private import _batch_p2p

IN_FLIGHT = 2  # the most sends in flight per worker and direction; with fewer, a slow link would be idle between them


class Sends:
    """The sends of one worker in one direction.

    A wait for an earlier send cannot deadlock: torch orders the actions of all workers so that each receive directly
    follows its send.
    """

    def __init__(self) -> None:
        self._works: deque[list[dist.Work]] = deque()

    def begin(self, operations: list[dist.P2POp]) -> None:
        """Start a send as torch's schedule would, then wait for the oldest send if too many are in flight."""
        self._works.append(_batch_p2p(operations))
        self.finish(IN_FLIGHT)

    def finish(self, left: int = 0) -> None:
        """Wait for all sends but the last `left`, which frees their tensors."""
        while len(self._works) > left:
            for work in self._works.popleft():
                work.wait()


def without_values(output: torch.Tensor) -> torch.Tensor:
    """Return a stand-in for an output that takes no memory, and from which the backward pass can start."""
    if output.grad_fn is None:  # the stage is frozen, or a simulation has replayed its forward pass
        return _make_hollow(output).requires_grad_(output.requires_grad)
    return _Hollow.apply(output)


def _make_hollow(output: torch.Tensor) -> torch.Tensor:
    # The result is not a view, since torch detaches outputs in place.
    return output.new_empty_strided(output.shape, (0,) * output.dim())


class _Hollow(torch.autograd.Function):  # returns a tensor without memory, and passes the gradient on unchanged
    @staticmethod
    @override
    def forward(ctx: Any, output: torch.Tensor) -> torch.Tensor:
        return _make_hollow(output)

    @staticmethod
    @override
    def backward(ctx: Any, gradient: torch.Tensor) -> torch.Tensor:
        return gradient
