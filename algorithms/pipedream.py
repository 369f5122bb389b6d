"""Asynchronous pipeline parallelism with weight stashing (PipeDream: Narayanan et al., SOSP 2019, sections 3.2, 3.3).

    n: stages, one per worker;  s: stage, 0 .. n - 1;  w_s(t): its weights after t steps

    w_s(t + 1) = w_s(t) - eta grad_s f(w_0(t - n + 1), w_1(t - n + 2), ..., w_{n-1}(t))

Whole batches follow each other through the pipeline, which is filled once and never flushed. A stage with n - s batches
in flight runs one backward pass, takes a step, and runs the next forward pass (1F1B). A batch's backward pass uses the
weights of its forward pass, so that a stage stashes n - s versions. A gradient at stage s is n - 1 - s steps old when
it is applied; the first batches' gradients are computed at the initial weights.

As by default in the paper there is no vertical sync: a batch goes through the newest weights of each stage. Stages that
several workers replicate (section 3.1) are not offered. The newest weights of all stages are observed, after equally
many steps.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import ClassVar, override

from algorithms.base import Axis, Preflight
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.pipeline.balance import Balance
from algorithms.parts.pipeline.chain_checks import check_chain, check_cuts
from algorithms.parts.pipeline.held_stages import CutModel, HeldStages
from algorithms.parts.pipeline.nesting import open_nested_layers
from algorithms.parts.pipeline.stages import check_layered, check_stages
from algorithms.parts.pipeline.stashing import StashedBatch, StashingStage
from algorithms.parts.split_models.checks import check_no_hooks, notes_of_stages
from algorithms.parts.split_models.flat_parameters import FlatParameters
from algorithms.parts.split_models.local_parameters import observed_part
from algorithms.parts.split_models.split_algorithm import SplitAlgorithm
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.declarations.preflight import ring_pairs
from harness.core.worker import Worker
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.layered import Layered


@dataclass(frozen=True)
class PipeDream(SplitAlgorithm):
    """Each worker holds one stage, and batches follow each other without a flush, using weight stashing.

    Args:
        balance: the cost of layers by which stages are balanced.
        optimizer: updates the parameters that a worker holds.
        schedule: the learning rate schedule.
    """

    synchronous: ClassVar[bool] = True  # all stages see the same batches in the same order, though with stale weights
    supports_fake_tensors: ClassVar[bool] = False
    why_no_fake_tensors: ClassVar[str] = "its batches overlap, so that a step has no end that could be timed"
    reshards: ClassVar[bool] = False

    balance: Balance
    optimizer: Optimizer
    schedule: Schedule

    @property
    @override
    def observes_together(self) -> bool:
        return False  # a stage that waited would hold up the batches in flight

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        check_no_hooks(problem)
        problem = open_nested_layers(check_layered(problem), num_workers)
        check_stages(problem, num_workers, stages_per_worker=1, field="hardware.num_workers")
        reason = "with algorithm=pipedream, whose stages each take their own step after every batch"
        reason += " (algorithm=pipeline has it)"
        require(self.accumulate == 1, "algorithm.accumulate", f"must be 1 {reason}", self.accumulate)
        unclipped = self.max_grad_norm is None or num_workers == 1
        require(unclipped, "algorithm.max_grad_norm", f"must be null {reason}", self.max_grad_norm)
        check_chain(problem, self.optimizer, num_workers, self.autocast)
        no_ties = "which algorithm=pipedream updates at different times: untie or freeze it, or use algorithm=pipeline"
        check_cuts(problem, self.balance, self.batch_size, num_workers, no_ties)  # refuses ties across stages
        metrics = {"pipeline/bubble_frac": 0.0}
        notes = notes_of_stages(self.optimizer, num_workers)
        axes = [Axis(num_workers, own_batches=False)]
        pairs = ring_pairs(num_workers)
        return Preflight(axes, metrics, notes, direct_pairs=pairs, batched_pairs=pairs)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        problem = check_layered(problem)
        own_stages = self._build_stage(worker, problem)
        mesh = WorkerMesh([Axis(worker.num_workers, own_batches=False, name="pipeline")], worker.rank)
        local = FlatParameters(self, worker, mesh, own_stages.parameters)  # the stage's newest weights and optimizer
        stage = StashingStage(problem, own_stages, local.gradient, worker, partial(self.autocasting, worker.device))
        steps = 0
        dropped_sizes = list[int]()  # of batches too small to train on, which still count towards the budget
        worker.state.track_model(local.named, stage=local)
        for _ in worker.state.intervals():  # the pipeline drains before each checkpoint
            batches = self._expect_batches(worker, problem, stage, dropped_sizes)
            for is_forward, batch in one_f_one_b(batches, stage.depth):
                if is_forward:
                    stage.forward(batch, local.weights, steps)  # uses the newest weights, and stashes them
                    continue
                stage.backward(batch)  # uses the weights that were stashed for this batch
                local.step(batch.learning_rate)  # updates the newest weights
                stage.await_next()  # `observe` waits for the device, which must not still wait for the next inputs
                worker.measure("async/staleness", steps - batch.version)  # the steps since the batch's forward pass
                steps += 1
                worker.observe(local.weights, samples=len(batch.samples), part=own_stages.part)
            stage.close()
        for samples in dropped_sizes:
            worker.observe(local.weights, samples=samples, part=own_stages.part)

    def _build_stage(self, worker: Worker, problem: Layered) -> HeldStages:
        """Build the model, and keep only this worker's stage."""
        cut = CutModel(
            problem,
            worker,
            balance=self.balance,
            samples=self.batch_size,
            num_stages=worker.num_workers,
            numbers=[worker.rank],
            autocast=self.autocast,
        )
        with worker.clock.paused():
            return cut.fill_stages_(plain_sgd=self.optimizer.is_plain, part=observed_part(cut.parameters, worker))

    def _expect_batches(
        self, worker: Worker, problem: Layered, stage: StashingStage, dropped_sizes: list[int]
    ) -> Iterator[StashedBatch]:
        """Yield each batch once the stage has begun to receive its inputs. Add skipped ones to `dropped_sizes`."""
        for samples in worker.batches(problem, self.batch_size):
            if self.micro_batches_of(problem, samples) > 0:
                yield stage.expect(samples, self.learning_rate * self.schedule.at(worker))
            else:  # a final single sample, which BatchNorm refuses
                dropped_sizes.append(len(samples))


def one_f_one_b[Batch](batches: Iterable[Batch], depth: int) -> Iterator[tuple[bool, Batch]]:
    """Yield the passes of a stage: forward until `depth` batches are in flight, then backward and forward in turns.

    Yields:
        whether the pass is a forward pass, and its batch.

    >>> "".join(f"{'BF'[forward]}{batch} " for forward, batch in one_f_one_b(range(4), 2))
    'F0 F1 B0 F2 B1 F3 B2 B3 '
    """
    in_flight: deque[Batch] = deque()
    for batch in batches:
        if len(in_flight) == depth:
            yield False, in_flight.popleft()
        in_flight.append(batch)
        yield True, batch
    while in_flight:
        yield False, in_flight.popleft()
