"""Synchronous data parallel SGD by all-reduce (Goyal et al., arXiv:1706.02677, section 2).

    g_i <- gradient of worker i's batch at w
    g   <- 1/P sum_i g_i                          all-reduce
    w   <- w - eta g                              on every worker

P workers take a batch of b samples each, average their gradients and take the same step. This is minibatch SGD with a
batch of P * b samples. With the learning rate of a batch of b samples it takes up to P times as many epochs. The linear
scaling rule (section 2.1) makes up for that while P * b is small, after a warm-up (section 2.2; see `schedule`).

Gradients may be compressed. With error feedback every worker follows EF-SGD (Karimireddy et al., ICML 2019, Algorithm
2). `algorithm/combining` replaces the mean by another rule, such as the median, and the all-reduce by an all-gather.
"""

from dataclasses import dataclass
from typing import ClassVar, override

import torch.distributed as dist

from twinclock import Combining, DataParallel, Mean, Problem, Worker, optional


@dataclass(frozen=True)
class AllReduce(DataParallel):
    """Average the gradients of all workers at every step, in one buffer.

    Args:
        combining: the rule that makes one gradient of those of all workers.
    """

    tracks_state: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    supports_sparse_gradients: ClassVar[bool] = True  # `gradient` has only the used rows of a sparse embedding

    combining: Combining = optional(Mean())

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem)
        averaging = replica.averaging(self.compression, self.combining)
        worker.state.track(averaging=averaging)
        for batch in replica.batches():
            replica.backward(batch)
            gradient, _ = replica.gradient()  # one flat vector, which is averaged in place
            if self.compression.is_off and self.combining.is_mean:
                dist.all_reduce(gradient)
                gradient /= replica.count
            else:
                averaging.average_(gradient)
            replica.step()
            replica.observe(batch)
