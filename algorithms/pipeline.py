"""Pipeline parallelism: workers hold the stages of one model, and a batch goes through them in micro-batches.

    stage s, for each micro-batch, in the order of the pipeline schedule:
        forward:   receive the inputs from stage s - 1;  compute;  send the outputs to s + 1
        backward:  receive their gradient from s + 1;  add to g_s;  send the gradient of the inputs to s - 1
    w_s <- w_s - eta g_s

(GPipe: Huang et al., NeurIPS 2019, section 2.2.) A worker works on one micro-batch while the others work on earlier and
later micro-batches. Gradients of a batch's micro-batches are summed before its step, so that P workers do what one
would do with the same batch: minibatch SGD. Stages, schedules and messages come from torch.distributed.pipelining.

With one micro-batch this is model parallelism (`model_parallel.py`): at any time one worker works, and the others wait.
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
from algorithms.parts.pipeline.balance import Balance
from algorithms.parts.pipeline.schedules import PipelineSchedule
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import Count, optional


@dataclass(frozen=True)
class Pipeline(ParallelizedAlgorithm, Float8Settings):
    """Each worker holds stages of one model, and each batch goes through them in micro-batches.

    Args:
        micro_batches: the number of micro-batches of a batch.
        balance: the cost of layers by which stages are balanced.
        pipeline_schedule: the pipeline schedule, which orders forward and backward passes.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
        checkpointing: whether to use activation checkpointing, or the name of a selective policy
            (`parts/fsdp/selective.py`).
        checkpoint_early_stop: whether a recomputation stops once the backward pass has all that it needs.
    """

    micro_batches: Count
    balance: Balance
    pipeline_schedule: PipelineSchedule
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
            axes=[Axis(num_workers, own_batches=False, name="pipeline")],
            pipeline_schedule=self.pipeline_schedule,
            micro_batches=self.micro_batches,
            balance=self.balance,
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
            replica.backward(batch)  # torch's schedule: all passes of this worker, with their sends and receives
            replica.step()  # each worker updates its own stages
            replica.observe(batch)
