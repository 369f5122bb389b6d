"""Lets the workers of a shared model share BatchNorm's statistics too, as torch's `Module.share_memory` does."""

from collections.abc import Iterator
from contextlib import contextmanager

import torch
from torch import nn

from algorithms.parts.step.statistics import RunningStatistics, Statistics
from harness.core.worker import Worker


class SharedStatistics:
    """Puts a model's running statistics into shared memory. Every worker must create one.

    On a CPU the buffers are the shared memory, which forward passes update without locks. On a GPU they are a copy.
    """

    def __init__(self, worker: Worker, model: nn.Module) -> None:
        self._model = RunningStatistics(model)
        self._on_host: Statistics | None = None  # the shared statistics, if this worker is on a GPU
        if not self._model.buffers or worker.num_workers == 1:
            return
        if worker.memory.host is None:
            self._share_buffers(worker)
            return
        initial = self._model.read()
        values = worker.memory.shared("running statistics", initial.values)
        counts = worker.memory.shared("tracked batches", initial.counts)
        self._on_host = Statistics(values, counts)
        # Rank 0 saves them, unless the run has resumed from a checkpoint that lacks them.
        if worker.rank == 0 and (not worker.state.is_resumed or worker.state.has_saved("tracked_batches")):
            worker.state.track(running_statistics=values, tracked_batches=counts)

    @contextmanager
    def tracking(self) -> Iterator[None]:
        """Return a context for forward passes. After it, a GPU exchanges its statistics with the shared ones."""
        if self._on_host is None:
            yield
            return
        before = self._model.read()
        yield
        after = self._model.read()
        device = after.values.device
        common = Statistics(self._on_host.values.to(device), self._on_host.counts.to(device))
        if common.counts.sum() < before.counts.sum():  # earlier checkpoints have only the workers' copies
            common = before
        common = self._model.add_batches(common, before, after)
        self._on_host.values.copy_(common.values)
        self._on_host.counts.copy_(common.counts)
        self._model.write(common)

    def _share_buffers(self, worker: Worker) -> None:  # moves them into one shared vector for each dtype
        for dtype in dict.fromkeys(buffer.dtype for buffer in self._model.buffers):
            buffers = [buffer for buffer in self._model.buffers if buffer.dtype == dtype]
            initial = torch.cat([buffer.flatten() for buffer in buffers])
            shared = worker.memory.shared(f"running statistics in {dtype}", initial)
            for buffer, part in zip(buffers, shared.split([buffer.numel() for buffer in buffers]), strict=True):
                buffer.data = part.view_as(buffer)
