"""The order in which a worker visits samples. Only some blocks of it are in memory at a time."""

import copy
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import cached_property
from typing import override

import numpy as np
import torch

BLOCK = 2**22  # the positions that all orders of a run together draw at a time: 16 MiB, in some 50 ms
MAX_BLOCKS = 2  # blocks kept in memory, since a data server's workers may be in different blocks
LONG_EPOCH = 2**24  # the order of an epoch with more samples is freed halfway through the next one


class Order:
    """Maps each position in a sample order to its row index, int32, on the worker's device.

    A *position* counts the visited samples across epochs. A *block* holds the rows of one or more whole epochs.
    The first block is drawn at once, and covers most runs. Later blocks are drawn on demand, off the clock.

    Args:
        draw: returns the rows of some positions on the CPU, given the first epoch and the number of positions.
        epoch_rows: the number of positions in an epoch.
        length: the most positions that can be needed.
        usual: the number of positions that are likely to be needed.
        block: the number of positions to draw at a time, rounded up to whole epochs.
        paused: returns a context that stops the worker's clock.
    """

    def __init__(
        self,
        draw: Callable[[int, int], torch.Tensor],
        epoch_rows: int,
        length: int,
        usual: int,
        block: int,
        device: torch.device,
        paused: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._draw = draw
        self._length = length
        self._device = device
        self._paused = paused
        self._epoch_rows = epoch_rows
        self._epochs = max(1, (min(usual, block) + epoch_rows - 1) // epoch_rows)  # the epochs of one block
        self._blocks: dict[int, torch.Tensor] = {}
        self._get_or_draw_block(0)

    @property
    def device(self) -> torch.device:
        """The device that holds the row numbers."""
        return self._device

    @cached_property
    def on_host(self) -> Order:
        """The same order on the CPU, where its rows can be read without waiting for a GPU."""
        if self._device.type == "cpu":
            return self
        host_order = copy.copy(self)
        host_order._device = torch.device("cpu")
        host_order._blocks = {}
        return host_order

    def rows(self, start: int, stop: int) -> torch.Tensor:
        """Return the rows at positions start .. stop - 1."""
        block_length = self._epochs * self._epoch_rows
        number, begin = divmod(start, block_length)  # `begin` and `end` count from the start of block `number`
        block = self._blocks.get(number)
        end = begin + stop - start
        if self._epoch_rows > LONG_EPOCH and 2 * begin > self._epoch_rows:  # past the middle of a long epoch
            self._blocks.pop(number - 1, None)  # a long epoch is a block by itself, so this frees the previous epoch
        if block is None or end > block_length:
            with self._paused():
                block = self._join_blocks(number, end)
        return block[begin:end]

    def _join_blocks(self, number: int, end: int) -> torch.Tensor:
        """Return block `number`, joined with as many of the following ones as it takes to have `end` positions.

        numpy concatenates the blocks, since the simulator would charge for torch's operators.
        """
        block_length = self._epochs * self._epoch_rows
        num_blocks = max(1, (end + block_length - 1) // block_length)
        blocks = [self._get_or_draw_block(index) for index in range(number, number + num_blocks)]
        if len(blocks) == 1:
            return blocks[0]
        return torch.from_numpy(np.concatenate([block.numpy(force=True) for block in blocks])).to(self._device)

    def _get_or_draw_block(self, number: int) -> torch.Tensor:
        """Return a block. Before a new one is drawn, the earliest are dropped, so that at most `MAX_BLOCKS` stay."""
        if number not in self._blocks:
            first_epoch = number * self._epochs
            block_length = self._epochs * self._epoch_rows
            while len(self._blocks) >= MAX_BLOCKS:
                self._blocks.pop(min(self._blocks))
            length = max(0, min(block_length, self._length - number * block_length))  # the last block may be shorter
            self._blocks[number] = self._draw(first_epoch, length).to(self._device)
        return self._blocks[number]


class StreamOrder(Order):
    """The order of a stream: a sample's index is its position, int64, and keeps growing across epochs.

    Args:
        first: the index of position 0. Workers that divide a stream differ in it, so their indices do not collide.
    """

    def __init__(self, device: torch.device, *, first: int = 0) -> None:
        self._first = first
        self._device = device

    @override
    def rows(self, start: int, stop: int) -> torch.Tensor:
        start += self._first
        stop += self._first
        if self._device.type != "cpu":  # a copy from the host would wait for the device
            return torch.arange(start, stop, device=self._device)
        return torch.from_numpy(np.arange(start, stop))
