"""Tensor parallelism: all workers compute one batch with one model, whose layers they split among them.

    two layers y = f(x A) B, of which worker i holds the columns A_i and the rows B_i:
        forward:   y  <- sum_i f(x A_i) B_i                          all-reduce
        backward:  dx <- sum_i the gradient of x through A_i         all-reduce
    w_i <- w_i - eta g_i                                             each worker updates its own shards

(Megatron-LM: Shoeybi et al., arXiv:1909.08053, section 3; sequence parallelism: Korthikanti et al., arXiv:2205.05198.)
Together the workers do what one worker would do with the same batch. They exchange activations within every layer, and
wait for them (`parts/tensor_parallel/activations.py`), so that the bytes they send grow with the batch and not with the
model. Layers that are not split are computed by every worker.
"""

from dataclasses import dataclass
from typing import override

from algorithms.base import Axis
from algorithms.parts.float8.settings import Float8Settings
from algorithms.parts.fsdp.checkpointing import check_checkpointing
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.parallelize.algorithm import ParallelizedAlgorithm
from algorithms.parts.parallelize.parallelize import parallelize
from algorithms.parts.parallelize.settings import Parallelism
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import optional


@dataclass(frozen=True)
class TensorParallel(ParallelizedAlgorithm, Float8Settings):
    """Split each layer among all workers.

    Args:
        sequence_parallel: whether activations outside of split layers are sharded along the sequence.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
        checkpointing: whether to use activation checkpointing, or the name of a selective policy
            (`parts/fsdp/selective.py`).
        checkpoint_early_stop: whether a recomputation stops once the backward pass has all that it needs.
    """

    sequence_parallel: bool
    optimizer: Optimizer
    schedule: Schedule
    checkpointing: bool | str = optional(False)
    checkpoint_early_stop: bool = optional(True)

    def __post_init__(self) -> None:
        super().__post_init__()
        check_checkpointing(self.checkpointing)

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        return not self.float8

    @override
    def describe_split(self, num_workers: int) -> Parallelism:
        return Parallelism(
            axes=[Axis(num_workers, alike=True, own_batches=False, name="tensor")],
            sequence_parallel=self.sequence_parallel,
            checkpointing=self.checkpointing,
            checkpoint_early_stop=self.checkpoint_early_stop,
            float8=self.float8,
            float8_skip=self.float8_skip,
        )

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        settings = self.describe_split(worker.num_workers)
        replica = parallelize(self, problem, worker, settings)
        for batch in replica.batches():
            replica.backward(batch)  # the split layers all-reduce in their forward and backward passes
            replica.step()  # each worker updates its own shards
            replica.observe(batch)
