"""Model parallelism: workers hold the stages of one model, and a batch goes through them as a whole.

    stage s:  receive the inputs from stage s - 1;  compute;  send the outputs to s + 1
              receive their gradient from s + 1;  compute g_s;  send the gradient of the inputs to s - 1
              w_s <- w_s - eta g_s

At any time one worker computes, and the others wait. It is the baseline of pipelines (GPipe: Huang et al., NeurIPS
2019, figure 2b), and the same as a pipeline with one micro-batch.
"""

from dataclasses import dataclass, fields
from typing import ClassVar

from typing_extensions import override

from algorithms.base import Preflight
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.pipeline.balance import Balance
from algorithms.parts.pipeline.schedules import GPipe
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.pipeline import Pipeline
from harness.core.worker import Worker
from harness.problems.base import Problem


@dataclass(frozen=True)
class ModelParallel(GradientAlgorithm):
    """Each worker holds one stage of the model, and only one stage computes at a time.

    Args:
        balance: the measure of a layer's cost that is used to balance the stages.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    splits_model: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    reshards: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True

    balance: Balance
    optimizer: Optimizer
    schedule: Schedule

    @property
    def pipeline(self) -> Pipeline:
        """The equivalent `Pipeline`: the same stages, with a single micro-batch."""
        settings = {each.name: getattr(self, each.name) for each in fields(ModelParallel)}
        return Pipeline(micro_batches=1, pipeline_schedule=GPipe(), **settings)

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        return self.pipeline.preflight(problem, num_workers, epochs)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        self.pipeline.train(worker, problem)
