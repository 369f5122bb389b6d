"""Data parallel SGD whose optimizer's state is sharded: ZeRO-1 (Rajbhandari et al., SC 2020, section 5.1).

    g_i    <- gradient of worker i's batch at w
    g[own] <- 1/P sum_i g_i[own]                   reduce-scatter
    w[own] <- w[own] - eta g[own]
    w      <- every worker's w[own]                all-gather

Every worker has the whole model and its whole gradient, but updates only its own 1/P of the parameters, and keeps only
their optimizer state. The two collectives (section 7.1) are the halves of an all-reduce, so that as many bytes are sent
as with `all_reduce`. The model is one vector, padded with zeros to P equal shards.
"""

from dataclasses import dataclass
from typing import ClassVar, override

import torch.distributed as dist

from algorithms.parts.optimizers.coupling import takes_whole_model
from algorithms.parts.replica.data_parallel import ShardedOptimizerState
from algorithms.parts.replica.optimizer_shard import OptimizerShard, pad_weights
from harness.state.watched_parameters import Kind
from twinclock import Axis, FlatModel, Preflight, Problem, Worker


@dataclass(frozen=True)
class PlainZero1(ShardedOptimizerState):
    """ZeRO-1 with equal shards of the flat model, by reduce-scatter and all-gather."""

    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True

    @property
    @override
    def loses_writes_to(self) -> tuple[Kind, ...]:
        return ("trainable",)

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        problem.traits.refuse_constraints("algorithm=zero1_plain")
        axis = Axis(num_workers, alike=self.optimizer.is_elementwise)
        return Preflight([axis], notes=self.notes_of_optimizer(num_workers))

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        if takes_whole_model(self.optimizer, worker):
            return self.train_unsharded(worker, problem)
        module = problem.build_model(worker.device, worker.seed)
        weights, layout = pad_weights(module, self.optimizer, worker.num_workers)
        model = FlatModel(self, problem, module, weights, layout, worker=worker, guard=False)
        shard = OptimizerShard(self, model, worker)
        learning_rate = self.scaled_learning_rate(worker)
        without_padding = model.weights[: model.layout[-1].stop] if self.optimizer.is_elementwise else module
        worker.state.track_model(shard.named, weights=model.weights, shard=shard.weights, optimizer=shard.optimizer)
        for batch in worker.batches(problem, self.batch_size):
            model.backward(batch)
            dist.reduce_scatter_single(shard.gradient, model.gradient)
            shard.gradient /= worker.num_workers
            shard.step(learning_rate * self.schedule.at(worker))
            dist.all_gather_single(model.weights, shard.weights)
            model.zero_grad()
            worker.observe(without_padding, samples=len(batch))
