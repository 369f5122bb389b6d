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
from typing import ClassVar

from typing_extensions import override

from algorithms.base import Axis, Preflight
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.split_models.checks import check_no_hooks, check_splittable, notes_of_gathering
from algorithms.parts.split_models.flat_parameters import FlatParameters
from algorithms.parts.split_models.local_parameters import local_parameters, observed_part
from algorithms.parts.split_models.shared_batches import stream_of_tensor_group
from algorithms.parts.split_models.split_optimizer import Groups, world_group
from algorithms.parts.split_models.unfilled import Unfilled
from algorithms.parts.step.gradient import GradientAlgorithm, backward
from algorithms.parts.step.weighing import weighing_of
from algorithms.parts.tensor_parallel.layers import LayerSplit
from algorithms.parts.tensor_parallel.plan_checks import check_tensor_parallel
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.layered import Layered


@dataclass(frozen=True)
class TensorParallel(GradientAlgorithm):
    """Split each layer among all workers.

    Args:
        sequence_parallel: whether activations outside of split layers are sharded along the sequence.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True
    splits_model: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    tracks_state: ClassVar[bool] = True
    reshards: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True

    sequence_parallel: bool
    optimizer: Optimizer
    schedule: Schedule

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        notes = check_tensor_parallel(problem, num_workers, "hardware.num_workers", self.sequence_parallel)
        check_splittable(problem)
        check_no_hooks(problem)
        notes += notes_of_gathering(self.optimizer, num_workers)
        return Preflight([Axis(num_workers, alike=True, own_batches=False)], notes=notes)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        assert isinstance(problem, Layered)
        model = (built := Unfilled(problem, worker)).model
        groups = Groups(tensor=world_group(worker))
        with worker.clock.paused():
            split = LayerSplit(problem, groups.tensor, self.sequence_parallel, worker.device)
            parameters = local_parameters(model)
            split.split_(model, [*parameters, *built.slots])  # from here on the layers all-reduce in their passes
            built.fill_(model)
        local = FlatParameters(self, worker, groups, parameters)
        loss = split.loss_of(self, model)
        part = observed_part(parameters, worker)
        weighing = weighing_of(problem, model)
        worker.state.track_model(local.named, shards=local)
        with stream_of_tensor_group(problem, worker, worker.num_workers):
            for batch in worker.batches(problem, self.batch_size):
                backward(loss, batch, self.micro_batches_of(problem, batch), weighing=weighing)
                local.step(self.learning_rate * self.schedule.at(worker), split.sum_gradients)
                worker.observe(local.weights, samples=len(batch), part=part)
