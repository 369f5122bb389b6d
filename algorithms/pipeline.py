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
from typing import ClassVar

from typing_extensions import override

from algorithms.base import Axis, Preflight
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.pipeline.balance import Balance
from algorithms.parts.pipeline.chain_checks import check_chain, check_cuts
from algorithms.parts.pipeline.held_stages import hold_stages
from algorithms.parts.pipeline.micro_batch_counts import check_batch_norm, check_micro_batches
from algorithms.parts.pipeline.micro_batches import Passes
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.pipeline.stages import check_costs, check_layered, check_stages
from algorithms.parts.split_models.checks import notes_of_stages
from algorithms.parts.split_models.flat_parameters import FlatParameters
from algorithms.parts.split_models.split_optimizer import Groups, world_group
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.contract.preflight import ring_pairs
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import Count


@dataclass(frozen=True)
class Pipeline(GradientAlgorithm):
    """Each worker holds stages of one model, and each batch goes through them in micro-batches.

    Args:
        micro_batches: the number of micro-batches of a batch.
        balance: the cost of layers by which stages are balanced.
        pipeline_schedule: the pipeline schedule, which orders forward and backward passes.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    splits_model: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    reshards: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True

    micro_batches: Count
    balance: Balance
    pipeline_schedule: PipelineSchedule
    optimizer: Optimizer
    schedule: Schedule

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        schedule = self.pipeline_schedule
        problem = check_layered(problem)
        check_costs(problem, self.balance)
        check_stages(problem, num_workers, schedule.stages_per_worker, "hardware.num_workers")
        check_micro_batches(schedule, num_workers, self.micro_batches, self.batch_size)
        check_chain(problem, self.optimizer, num_workers, self.autocast)
        check_cuts(problem, self.balance, self._micro_batch_size, num_workers * schedule.stages_per_worker)
        metrics = {"pipeline/bubble_frac": schedule.bubble_frac(num_workers, self.micro_batches)}
        notes = check_batch_norm(problem, self.accumulate * self.micro_batches, self.batch_size)
        notes += notes_of_stages(self.optimizer, num_workers)
        if problem.is_fake and schedule.holds_more:
            notes.append(schedule.holds_more)
        return Preflight([Axis(num_workers, own_batches=False)], metrics, notes, direct_pairs=ring_pairs(num_workers))

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        problem = check_layered(problem)
        schedule = self.pipeline_schedule
        samples = self._micro_batch_size
        num_stages = schedule.stages_per_worker * worker.num_workers
        numbers = schedule.held(worker.rank, worker.num_workers)
        held = hold_stages(
            problem, worker, self.balance, samples, num_stages, numbers, None, self.autocast, self.optimizer.is_plain
        )
        held.tie_(schedule, range(worker.num_workers))
        local = FlatParameters(self, worker, Groups(pipeline=world_group(worker)), held.parameters)
        passes = Passes(
            problem, held, schedule, self.micro_batches, worker, accumulate=self.accumulate, autocast=self.autocast
        )
        worker.state.track_model(local.named, stages=local)
        for batch in worker.batches(problem, self.batch_size):
            passes.run(batch)  # torch's schedule: all passes of this worker, with their sends and receives
            local.step(self.learning_rate * self.schedule.at(worker))
            worker.observe(local.weights, samples=len(batch), part=held.part)

    @property
    def _micro_batch_size(self) -> int:
        return -(-self.batch_size // (self.accumulate * self.micro_batches))
