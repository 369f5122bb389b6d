"""The shard of a flat model that one worker updates in `zero1_plain`, and the padding that makes all shards equal."""

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.functional import pad

from algorithms.parts.optimizers.built_in import FlatOptimizer, Optimizer
from algorithms.parts.optimizers.named_state import ModelAndOptimizer, held_in
from algorithms.parts.replica.data_parallel import ShardedOptimizerState
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import clip_, squared_norm
from algorithms.parts.step.shards import shard_of
from harness.core.worker import Worker
from harness.state.parameters import Slot, flat_parameters, layout_of, layout_of_shard, whole_parameter_shards


class OptimizerShard:
    """A copy of a worker's shard of the weights, with its gradient and its optimizer.

    Args:
        model: a flat model with the vector and the layout that `pad_weights` returns.

    Attributes:
        weights: this worker's shard, shape (padded parameters / workers,).
        gradient: the shard's gradient. The algorithm writes its shard of the workers' mean gradient here.
    """

    def __init__(self, algorithm: ShardedOptimizerState, model: FlatModel, worker: Worker) -> None:
        self._model = model
        self._max_norm = algorithm.max_grad_norm
        self.weights = shard_of(model.weights, worker.rank, worker.num_workers).clone()
        self.gradient = torch.zeros_like(self.weights)
        length = len(self.weights)
        self._settings = algorithm.optimizer
        self._start = worker.rank * length
        self._layout = layout_of_shard(model.layout, worker.rank * length, (worker.rank + 1) * length)
        learning_rate = algorithm.scaled_learning_rate(worker)
        self.optimizer = FlatOptimizer(algorithm.optimizer, self.weights, self.gradient, learning_rate, self._layout)

    def named(self) -> ModelAndOptimizer:
        """Return the whole model and this shard of its optimizer, for checkpoints."""
        layout = self._model.layout
        whole = held_in(self._model.weights, layout)
        shard = held_in(self.weights, layout, self._start)
        return ModelAndOptimizer(self._settings, self.optimizer, whole, shard)

    def step(self, learning_rate: float) -> None:
        """Clip the gradient by the norm of all shards, and update the weights."""
        skipped = self._model.skipped(self.gradient, self._layout)  # the parameters that no worker has used
        if self._max_norm is not None:
            total = squared_norm(self.gradient)
            dist.all_reduce(total)
            clip_([self.gradient], self._max_norm, total.sqrt())
        self.optimizer.step(learning_rate, skipped)
        self._model.record_memory(self.optimizer)


def pad_weights(module: nn.Module, optimizer: Optimizer, num_shards: int) -> tuple[torch.Tensor, list[Slot]]:
    """Return a module's weights as a vector of equally long shards, and its layout.

    An optimizer that is not elementwise gets shards of whole parameters, each padded to the length of the longest.
    """
    weights = flat_parameters(module)
    layout = layout_of(module)
    if optimizer.is_elementwise:
        return pad(weights, (0, -len(weights) % num_shards)), layout  # up to the next multiple of `num_shards`
    shards = whole_parameter_shards(layout, num_shards)
    length = max(shard.stop - shard.start for shard in shards)
    padded_layout = []
    for rank, shard in enumerate(shards):
        for slot in layout_of_shard(layout, shard.start, shard.stop):
            padded_layout.append(slot._replace(start=rank * length + slot.start, stop=rank * length + slot.stop))
    return torch.cat([pad(weights[shard], (0, length - len(weights[shard]))) for shard in shards]), padded_layout
