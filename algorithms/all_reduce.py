"""Synchronous data parallel SGD by all-reduce (Goyal et al., arXiv:1706.02677, section 2).

    g_i <- gradient of worker i's batch at w
    g   <- 1/P sum_i g_i                          all-reduce
    w   <- w - eta g                              on every worker

P workers take a batch of b samples each, average their gradients and take the same step. This is minibatch SGD with a
batch of P * b samples. With the learning rate of a batch of b samples it takes up to P times as many epochs. The linear
scaling rule (section 2.1) makes up for that while P * b is small, after a warm-up (section 2.2; see `schedule`).

Gradients may be compressed. With error feedback every worker follows EF-SGD (Karimireddy et al., ICML 2019, Algorithm
2).
"""

from dataclasses import dataclass
from typing import ClassVar

import torch.distributed as dist
from typing_extensions import override

from algorithms.parts.compression.compressor import Uncompressed
from algorithms.parts.step.data_parallel import DataParallel
from harness.core.worker import Worker
from harness.problems.base import Problem


@dataclass(frozen=True)
class AllReduce(DataParallel):
    """Average the gradients of all workers at every step, in one buffer."""

    tracks_state: ClassVar[bool] = True
    reshards: ClassVar[bool] = True

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        if type(self).averaged is not DataParallel.averaged:  # a subclass averages in its own way
            return super().train(worker, problem)
        model, flat_optimizer = self.model_and_optimizer(worker, problem)
        compressed = self.compression.averaging(model.module, worker)
        learning_rate = self.scaled_learning_rate(worker)
        model.track(worker, flat_optimizer)
        worker.state.track(averaging=compressed)
        for batch in worker.batches(problem, self.batch_size):
            model.backward(batch)
            if type(self.compression) is Uncompressed:
                dist.all_reduce(model.gradient)
                model.gradient /= worker.num_workers
            else:
                compressed.average_(model.gradient)
            model.step(flat_optimizer, learning_rate * self.schedule.at(worker))
            worker.observe(model.weights, samples=len(batch))
