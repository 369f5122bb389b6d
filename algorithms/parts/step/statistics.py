"""The running statistics of a model's BatchNorm layers, for algorithms whose workers all update one copy of them.

A worker's k batches take its statistics from `before` to `after`. On a common copy c they would have given

    after + (1 - momentum)^k (c - before)

Adding `after - before` to c instead would diverge with many workers, as stale gradients do at a high learning rate.

A batch's variance lacks the spread of the workers' means. If their data differ, the common variance gets that too.
"""

from typing import NamedTuple

import torch
from torch import nn

from harness.environment.torch_private import _BatchNorm


class Statistics(NamedTuple):
    """The means and variances of all layers in one vector, and the number of batches that each layer has tracked."""

    values: torch.Tensor
    counts: torch.Tensor


class RunningStatistics:
    """Reads, writes and combines the statistics of the BatchNorm layers that are in train mode.

    Args:
        adds_spread: whether the workers' data differ, so that the variances must include the spread of their means.

    Attributes:
        buffers: the layers' means, then their variances, then their counters; empty if the model has no such layer.
    """

    def __init__(self, model: nn.Module, adds_spread: bool = False) -> None:
        self._adds_spread = adds_spread
        layers = []
        for module in model.modules():
            if not (isinstance(module, _BatchNorm) and module.training and module.track_running_stats):
                continue
            # A layer whose buffers were set to None uses the statistics of each batch.
            if module.running_mean is not None and module.num_batches_tracked is not None:
                layers.append(module)
        self._values = [layer.get_buffer(name) for name in ("running_mean", "running_var") for layer in layers]
        self._counts = [layer.get_buffer("num_batches_tracked") for layer in layers]
        self.buffers = [*self._values, *self._counts]
        if not layers:
            return
        self._sizes = [len(buffer) for buffer in self._values]
        first = self._values[0]  # the tensors below are made on its device
        indexed_sizes = enumerate(self._sizes)  # buffer i is the mean of layer i, and i + len(layers) is its variance
        owners = [first.new_full((size,), index % len(layers), dtype=torch.int64) for index, size in indexed_sizes]
        self._layer_of_value = torch.cat(owners)  # for each element of `Statistics.values`, the index of its layer
        self._retained = first.new_tensor([1 - (layer.momentum or 0.0) for layer in layers], dtype=torch.float64)
        self._is_cumulative = first.new_tensor([layer.momentum is None for layer in layers], dtype=torch.bool)

    def read(self) -> Statistics:
        """Return a copy of the model's statistics."""
        return Statistics(torch.cat(self._values), torch.stack(self._counts))

    def write(self, statistics: Statistics) -> None:
        """Copy statistics into the model."""
        sources = [*statistics.values.split(self._sizes), *statistics.counts.unbind()]
        for buffer, source in zip(self.buffers, sources, strict=True):
            buffer.copy_(source)

    def add_batches(self, common: Statistics, before: Statistics, after: Statistics) -> Statistics:
        """Return `common` as if it had also tracked the batches that took a worker from `before` to `after`."""
        batches = after.counts - before.counts
        counts = common.counts + batches
        decay = self._retained**batches  # (1 - momentum)^k, for each layer
        # The result is after + common_weight (common - after) + before_weight (after - before). With a momentum, both
        # weights are `decay`, which gives the formula at the top. A cumulative layer (momentum=None) keeps the plain
        # mean of all batches, so each weight is a share of the total count.
        total = counts.clamp(min=1).double()
        common_weight = torch.where(self._is_cumulative, common.counts / total, decay)
        before_weight = torch.where(self._is_cumulative, before.counts / total, decay)
        latest = after.values.to(common.values.dtype)
        values = latest + common_weight.to(latest.dtype)[self._layer_of_value] * (common.values - latest)
        values += before_weight.to(latest.dtype)[self._layer_of_value] * (latest - before.values)
        means, variances = values.chunk(2)
        if self._adds_spread:
            # Mixing in a fraction 1 - w of samples moves the mean by d, and adds w / (1 - w) d^2 to the variance.
            odds = torch.where(common_weight < 1, common_weight / (1 - common_weight), 0).to(values.dtype)
            variances += odds[self._layer_of_value[: len(means)]] * (means - common.values[: len(means)]).square()
        variances.clamp_(min=0)  # rounding must not make a variance negative
        return Statistics(values, counts)
