"""Data parallel SGD whose optimizer's state is sharded: ZeRO-1 (Rajbhandari et al., SC 2020, section 5.1).

Every worker has the whole model and its whole gradient, but takes the step of only 1/P of the parameters, and keeps the
optimizer state of these. In a step, gradients are reduce-scattered and the new parameters gathered (section 7.1). These
are the two halves of an all-reduce, so that as many bytes are sent as with `all_reduce`. The model is one vector,
padded with zeros to P equal shards. An optimizer that is not elementwise gets shards of whole parameters, each padded
to the length of the longest.
"""

from dataclasses import dataclass
from functools import partial
from typing import ClassVar

import torch
import torch.distributed as dist
from torch.nn.functional import pad
from typing_extensions import override

from algorithms.base import Axis, Preflight
from algorithms.flat import flat_parameters
from algorithms.parts.fsdp.shards import shard_of
from algorithms.parts.optimizers.built_in import FlatOptimizer
from algorithms.parts.step.data_parallel import ShardedOptimizerState
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.footprint import Footprint
from algorithms.parts.step.gradient import clip_, squared_norm
from algorithms.parts.step.unused import still_marked
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.state.parameters import Slot, layout_of, layout_of_shard, whole_parameter_shards


@dataclass(frozen=True)
class PlainZero1(ShardedOptimizerState):
    """ZeRO-1 with equal shards of the flat model, by reduce-scatter and all-gather."""

    tracks_state: ClassVar[bool] = True

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        problem.traits.refuse_constraints("algorithm=zero1_plain")
        return Preflight([Axis(num_workers, alike=self.optimizer.is_elementwise)])

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        module = problem.build_model(worker.device, worker.seed)
        padded, layout = self._padded(flat_parameters(module), layout_of(module), worker.num_workers)
        model = FlatModel(self, problem, module, padded, layout)
        shard = shard_of(padded, worker.rank, worker.num_workers).clone()
        shard_gradient, learning_rate = torch.zeros_like(shard), self.scaled_learning_rate(worker)
        shard_layout = layout_of_shard(layout, worker.rank * len(shard), (worker.rank + 1) * len(shard))
        flat_optimizer = FlatOptimizer(self.optimizer, shard, shard_gradient, learning_rate, shard_layout)
        footprint = Footprint(worker)
        observed = padded[: layout[-1].stop] if self.optimizer.is_elementwise else module
        worker.state.track(weights=padded, shard=shard, optimizer=flat_optimizer)
        for batch in worker.batches(problem, self.batch_size):
            model.backward(batch, partial(footprint.forward, [padded]))
            marked = model.unused.mark()
            dist.reduce_scatter_single(shard_gradient, model.gradient)
            shard_gradient /= worker.num_workers
            unused = still_marked(marked, shard_gradient, shard_layout)
            if self.max_grad_norm is not None:
                dist.all_reduce(total := squared_norm(shard_gradient))
                clip_([shard_gradient], self.max_grad_norm, total.sqrt())
            flat_optimizer.step(learning_rate * self.schedule.at(worker), unused)
            footprint.record(module.parameters(), flat_optimizer.state)
            dist.all_gather_single(padded, shard)
            model.zero_grad()
            worker.observe(observed, samples=len(batch))

    def _padded(self, weights: torch.Tensor, layout: list[Slot], num_shards: int) -> tuple[torch.Tensor, list[Slot]]:
        """Return the weights as a vector of equally long shards, and its layout."""
        if self.optimizer.is_elementwise:
            return pad(weights, (0, -len(weights) % num_shards)), layout
        shards = whole_parameter_shards(layout, num_shards)
        length = max(shard.stop - shard.start for shard in shards)
        moved = [
            slot._replace(start=rank * length + slot.start, stop=rank * length + slot.stop)
            for rank, shard in enumerate(shards)
            for slot in layout_of_shard(layout, shard.start, shard.stop)
        ]
        return torch.cat([pad(weights[shard], (0, length - len(weights[shard]))) for shard in shards]), moved
