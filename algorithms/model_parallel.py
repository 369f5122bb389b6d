"""Model parallelism: workers hold the stages of one model, and a batch goes through them as a whole.

    stage s:  receive the inputs from stage s - 1;  compute;  send the outputs to s + 1
              receive their gradient from s + 1;  compute g_s;  send the gradient of the inputs to s - 1
              w_s <- w_s - eta g_s

At any time one worker computes, and the others wait. It is the baseline of pipelines (GPipe: Huang et al., NeurIPS
2019, figure 2b), and the same as a pipeline with one micro-batch.
"""

from dataclasses import dataclass
from typing import override

from algorithms.base import Axis
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.parallelize.algorithm import ParallelizedAlgorithm
from algorithms.parts.parallelize.parallelize import parallelize
from algorithms.parts.parallelize.settings import Parallelism
from algorithms.parts.pipeline.balance import Balance
from algorithms.parts.pipeline.schedules import GPipe
from harness.core.worker import Worker
from harness.problems.base import Problem


@dataclass(frozen=True)
class ModelParallel(ParallelizedAlgorithm):
    """Each worker holds one stage of the model, and only one stage computes at a time.

    Args:
        balance: the measure of a layer's cost that is used to balance the stages.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
    """

    balance: Balance
    optimizer: Optimizer
    schedule: Schedule

    @override
    def describe_split(self, num_workers: int) -> Parallelism:
        axes = [Axis(num_workers, own_batches=False, name="pipeline")]
        return Parallelism(axes=axes, pipeline_schedule=GPipe(), micro_batches=1, balance=self.balance)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        settings = self.describe_split(worker.num_workers)
        replica = parallelize(self, problem, worker, settings)
        for batch in replica.batches():
            replica.backward(batch)  # receive, compute and send, first forward and then backward
            replica.step()  # each worker updates its own stage
            replica.observe(batch)
