"""Finds the memory that each block of a model needs, by watching a simulated pass on one GPU."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import Any, NamedTuple

import torch
from torch import nn

from algorithms.parts.pipeline.balance import count_parameters
from hardware.simulated.devices.device_memory import DeviceMemory
from hardware.simulated.prediction.replay.blocks import BlockForward
from hardware.simulated.torch_backend.torch_world import current_world


class PassMemory(NamedTuple):
    """The memory of a forward and a backward pass. Blocks are told apart by their number of parameters.

    Args:
        kept_bytes: what a block keeps for its backward pass.
        backward_bytes: what its backward pass needs besides, with any recomputation.
        all_kept_bytes: what all blocks keep together.
        loss_bytes: what the head and the loss need besides.
    """

    kept_bytes: dict[int, float]
    backward_bytes: dict[int, float]
    all_kept_bytes: float
    loss_bytes: float


@dataclass
class _Mark:
    """The memory of one block in a pass."""

    parameters: int  # the number of its parameters
    shape: torch.Size  # the shape of its output
    now_bytes: int  # all memory in use after its forward pass
    kept_bytes: int  # what its forward pass has added to that
    backward_bytes: int = 0  # by how much the peak of its backward pass exceeds `now_bytes`


class Watcher:
    """Reads and resets the device's peak memory between blocks. So the run's own peak covers only its last part."""

    def __init__(self) -> None:
        self._marks: list[_Mark] = []  # one for each block of the current pass, in forward order
        self._loss_bytes = 0
        self._goes_backward = False  # whether the backward pass has begun

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the simulations in this block."""
        with nn.modules.module.register_module_forward_hook(self._after_forward):
            yield

    def found(self) -> PassMemory | None:
        """Return the memory of the last pass; None if no block took part in it."""
        if not self._goes_backward:
            return None
        blocks = list(self._marks)
        loss_bytes = self._loss_bytes
        marks_by_size = defaultdict(list)
        if len(blocks) > 1 and blocks[-1].shape != blocks[-2].shape:  # another shape marks the model's head
            head = blocks.pop()
            loss_bytes = head.kept_bytes + max(loss_bytes, head.backward_bytes)
        for mark in blocks:
            marks_by_size[mark.parameters].append(mark)
        kept_bytes = {}
        backward_bytes = {}
        for size, marks in marks_by_size.items():
            kept_bytes[size] = fmean(mark.kept_bytes for mark in marks)
            backward_bytes[size] = float(max(mark.backward_bytes for mark in marks))
        return PassMemory(kept_bytes, backward_bytes, sum(mark.kept_bytes for mark in blocks), loss_bytes)

    def _after_forward(self, module: nn.Module, _: Any, output: Any) -> None:
        output = output[0] if isinstance(output, tuple) and output else output
        # The simulator replaces the `forward` of each block.
        is_block = isinstance(vars(module).get("forward"), BlockForward)
        if not (is_block and isinstance(output, torch.Tensor)):
            return
        if self._goes_backward:  # a new pass begins
            self._marks = []
            self._goes_backward = False
        memory = current_world().device.memory
        before_bytes = self._marks[-1].now_bytes if self._marks else memory.kept_bytes  # at first, the lasting state
        kept_bytes = memory.now_bytes - before_bytes
        self._marks.append(_Mark(count_parameters(module), output.shape, memory.now_bytes, kept_bytes))
        memory.peak_bytes = memory.now_bytes
        if output.requires_grad:
            output.register_hook(partial(self._before_backward, memory, len(self._marks)))

    def _before_backward(self, memory: DeviceMemory, next_block: int, _: torch.Tensor) -> None:
        """Record the peak of what follows a block, whose backward pass has just ended: the loss, or `next_block`."""
        if not self._goes_backward:
            self._loss_bytes = memory.peak_bytes - self._marks[-1].now_bytes
            self._goes_backward = True
        elif next_block < len(self._marks):
            self._marks[next_block].backward_bytes = max(0, memory.peak_bytes - self._marks[next_block].now_bytes)
        memory.peak_bytes = memory.now_bytes
