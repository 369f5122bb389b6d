"""Lets the workers of a shared model share BatchNorm's statistics too, as torch's `Module.share_memory` does."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import torch
from torch import nn

from algorithms.parts.step.statistics import RunningStatistics, Statistics
from harness.core.worker import Worker


class SharedStatistics:
    """Puts a model's running statistics into shared memory. Every worker must create one.

    On a CPU the buffers are the shared memory, which forward passes update without locks. On a GPU they are a copy,
    and also if the workers' data differ, since a forward pass does not add the spread of their means to the variance.
    """

    def __init__(self, worker: Worker, model: nn.Module) -> None:
        self._worker = worker
        self._model = RunningStatistics(model, adds_spread=worker.program.pools_statistics)
        self._on_host: Statistics | None = None  # the shared statistics, if this worker has a copy of them
        if not self._model.buffers or worker.num_workers == 1:
            return
        if worker.memory.host is None and not worker.program.pools_statistics:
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
        """Return a context for forward passes. After it, a copy of the statistics is merged with the shared ones."""
        if self._on_host is None:
            yield
            return
        before = self._model.read()
        yield
        # Workers at the same pace would lose the same one's batches each time, which matters if their data differ.
        with self._worker.lock("running statistics") if self._worker.program.pools_statistics else nullcontext():
            self._merge_batches(self._on_host, before)

    def _merge_batches(self, shared: Statistics, before: Statistics) -> None:
        """Add the batches since `before` to the shared statistics, and copy the result into the model."""
        after = self._model.read()
        device = after.values.device
        common = Statistics(shared.values.to(device), shared.counts.to(device))
        if common.counts.sum() < before.counts.sum():  # earlier checkpoints have only the workers' copies
            common = before
        common = self._model.add_batches(common, before, after)
        shared.values.copy_(common.values)
        shared.counts.copy_(common.counts)
        self._model.write(common)

    def _share_buffers(self, worker: Worker) -> None:  # moves them into one shared vector for each dtype
        for dtype in dict.fromkeys(buffer.dtype for buffer in self._model.buffers):
            buffers = [buffer for buffer in self._model.buffers if buffer.dtype == dtype]
            initial = torch.cat([buffer.flatten() for buffer in buffers])
            shared = worker.memory.shared(f"running statistics in {dtype}", initial)
            for buffer, part in zip(buffers, shared.split([buffer.numel() for buffer in buffers]), strict=True):
                buffer.data = part.view_as(buffer)
