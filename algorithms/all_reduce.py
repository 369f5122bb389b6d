"""Synchronous data parallel SGD by all-reduce (Goyal et al., arXiv:1706.02677, section 2).

P workers take a batch of b samples each, average their gradients and take the same step. This is minibatch SGD with a
batch of P * b samples. With the learning rate of a batch of b samples it takes up to P times as many epochs. The linear
scaling rule (section 2.1) makes up for that while P * b is small, after a warm-up (section 2.2; see `schedule`).

Gradients may be compressed. With error feedback every worker does what EF-SGD does (Karimireddy et al., ICML 2019,
Algorithm 2).
"""

from contextlib import nullcontext
from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import nn
from typing_extensions import override

from algorithms.parts.step.data_parallel import Average, DataParallel
from algorithms.parts.step.gradient import Block, backward
from algorithms.parts.step.unused import UnusedParameters
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples


@dataclass(frozen=True)
class AllReduce(DataParallel):
    """Average the gradients of all workers at every step, in one buffer."""

    tracks_state: ClassVar[bool] = True

    @override
    def averaged(
        self,
        model: nn.Module,
        gradient: torch.Tensor,
        worker: Worker,
        problem: Problem,
        first_forward: Block = nullcontext,
    ) -> Average:
        averaging = self.compression.averaging(model, worker)
        worker.state.track(averaging=averaging)
        loss_of, unused = self.loss_of(problem, model), UnusedParameters(model)

        def average(batch: Samples) -> list[str]:
            unused.reset()
            backward(loss_of, batch, self.micro_batches_of(problem, batch), first_forward=first_forward)
            marked = unused.mark()
            averaging.average_(gradient)
            return marked

        return average
