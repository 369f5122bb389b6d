"""A worker's model while `parallelize` works on it: all layers, or the worker's stages of a pipeline."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, override

from torch import Tensor, nn

from algorithms.parts.context.split import ContextSplit
from algorithms.parts.fsdp.blocks import find_blocks
from algorithms.parts.fsdp.wrapping import LossRoot
from algorithms.parts.parallelize.settings import Parallelism, optimizer_of
from algorithms.parts.pipeline.held_stages import CutModel
from algorithms.parts.pipeline.micro_batches import Passes
from algorithms.parts.pipeline.stages import check_layered, find_units
from algorithms.parts.split_models.local_parameters import LocalParameter, local_parameters
from algorithms.parts.split_models.meta_model import MetaModel
from algorithms.parts.split_models.overlapped_sum import OverlappedSum
from algorithms.parts.step.footprint import Footprint
from algorithms.parts.step.gradient import Block, GradientAlgorithm, backward
from algorithms.parts.step.weighing import weighing_of
from algorithms.parts.tensor_parallel.layers import LayerSplit
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Batch, Samples
from harness.problems.layered import Layered
from harness.problems.single_samples import count_least_samples
from harness.state.compiled import compile_parts_


class BlockGroup(NamedTuple):
    """The blocks that one call runs: those of a whole model, or of one stage.

    Args:
        root: the outermost module that is called, which may also compute the loss.
        model: the module that takes the inputs and calls the blocks.
    """

    root: nn.Module
    model: nn.Module
    blocks: list[nn.Module]


@dataclass(eq=False)
class LocalModel(ABC):
    """The modules that one worker runs. Call the three methods once each, in the order in which they are defined.

    Attributes:
        model: the model, in which modules have their unsplit names.
        held: a module that contains all modules that this worker runs.
        parameters: the trainable parameters of `held`.
        slots: all entries in which a technique records how it has sharded a parameter; see `MetaModel.slots`.
        overlap: sums the gradients during the passes, if `build_passes` has arranged that.
    """

    algorithm: GradientAlgorithm
    problem: Problem
    worker: Worker
    mesh: WorkerMesh
    settings: Parallelism
    tensors: LayerSplit  # applies tensor parallelism, and gives the loss
    context: ContextSplit | None  # applies context parallelism
    is_compiled: bool = False

    model: nn.Module = field(init=False)
    held: nn.Module = field(init=False)
    parameters: list[LocalParameter] = field(init=False)
    slots: list[LocalParameter] = field(init=False)
    overlap: OverlappedSum | None = field(init=False, default=None)

    @abstractmethod
    def group_blocks(self) -> list[BlockGroup]:
        """Divide the held modules into blocks, if the settings need any."""

    @abstractmethod
    def fill_parameters_(self) -> None:
        """Initialise the held parameters that are still on "meta"."""

    @abstractmethod
    def build_passes(self, footprint: Footprint | None) -> Callable[[Samples], None]:
        """Return the function that runs the forward and backward passes of a batch."""


@dataclass(eq=False)
class WholeModel(LocalModel):
    """All layers of the model. Each micro-batch goes forward and then backward."""

    def __post_init__(self) -> None:
        self._meta_model = MetaModel(self.problem, self.worker)
        self.model = self._meta_model.model
        self.held = self.model
        with self.worker.clock.paused():
            self.parameters = local_parameters(self.model)
            self.slots = [*self.parameters, *self._meta_model.slots]
            if self.context:
                self.context.record_(self._meta_model)

    @override
    def group_blocks(self) -> list[BlockGroup]:
        called = self.model  # the module to call; `find_blocks` may regroup the model's layers in a new one
        blocks = list[nn.Module]()
        if self.settings.needs_blocks or self.is_compiled:
            called, blocks = find_blocks(self.model, self.problem)
        self._loss = self.tensors.loss_of(self.algorithm, called)
        if self.settings.uses_fsdp:
            root = LossRoot(called, self._loss)
            self.held = root
            self._loss = root.loss
        return [BlockGroup(self.held, called, blocks)]

    @override
    def fill_parameters_(self) -> None:
        self._meta_model.fill_(self.held)
        del self._meta_model

    @override
    def build_passes(self, footprint: Footprint | None) -> Callable[[Samples], None]:
        problem = self.problem
        weighing = weighing_of(problem, self.model, self.mesh)
        most_passes = self.algorithm.accumulate * self.settings.micro_batches
        # An algorithm that can have stages treats a batch as a pipeline does, also without them: it reads the batch at
        # once, and scales the loss of even a single micro-batch.
        as_pipeline = self.settings.pipeline_schedule is not None
        reads_at_once = as_pipeline and isinstance(problem, Layered) and not problem.has_own_loss
        if self.settings.overlaps_gradients(problem):
            setting = f"{self.settings.names.prefix}.overlap_gradients"
            self.overlap = OverlappedSum(self.parameters, self.mesh.group("data", "context"), setting)
        before_last: Block = self.overlap.hold_buckets if self.overlap else nullcontext

        def scale_loss(batch: Samples) -> Tensor:
            return self._loss(batch) * 1.0  # see `as_pipeline`

        def measure_activations() -> AbstractContextManager[None]:
            return footprint.forward(self.held.parameters()) if footprint else nullcontext()

        def run_passes(batch: Samples) -> None:
            if as_pipeline:
                passes = min(most_passes, len(batch) // count_least_samples(problem))
            else:
                passes = self.algorithm.micro_batches_of(problem, batch)
            if reads_at_once and passes > 1:
                batch = Batch(problem, problem.rows_of(batch), len(batch))
            loss_of = scale_loss if as_pipeline and passes == 1 else self._loss
            backward(loss_of, batch, passes, before_last, first_forward=measure_activations, weighing=weighing)

        return partial(self.overlap.run, run_passes) if self.overlap else run_passes


@dataclass(eq=False)
class LocalStages(LocalModel):
    """A worker's stages of a pipeline. The pipeline schedule orders their passes."""

    def __post_init__(self) -> None:
        assert self.settings.pipeline_schedule is not None
        self._schedule = self.settings.pipeline_schedule
        depth = self.mesh.size("pipeline")
        self._cut = CutModel(
            check_layered(self.problem),
            self.worker,
            balance=self.settings.balance,
            samples=self.settings.micro_batch_size(self.algorithm),
            num_stages=self._schedule.stages_per_worker * depth,
            numbers=self._schedule.held(self.mesh.index("pipeline"), depth),
            autocast=self.algorithm.autocast,
        )
        self.model = self._cut.model
        self.held = nn.ModuleList(self._cut.stages.values())
        self.parameters = self._cut.parameters
        self.slots = self._cut.slots

    @override
    def group_blocks(self) -> list[BlockGroup]:
        if not (self.settings.needs_blocks or self.is_compiled):
            return []
        self._cut.stages = {number: nn.Sequential(*find_units(stage)) for number, stage in self._cut.stages.items()}
        return [BlockGroup(stage, stage, list(stage)) for stage in self._cut.stages.values()]

    @override
    def fill_parameters_(self) -> None:
        """Initialise the stages, and free those of other workers. `model` is an empty module afterwards."""
        # The stages of a model that the user has compiled stay compiled, unless the schedule splits backward passes.
        if not self._schedule.delays_weights and not self.is_compiled:
            compile_parts_(self._cut.stages.values(), self.model)
        self._stages = self._cut.fill_stages_(
            plain_sgd=optimizer_of(self.algorithm).is_plain,
            layers=self.tensors,
            cut_positions=self.context.local_output if self.context else None,
        )
        self._stages.tie_(self._schedule, self.mesh.ranks("pipeline"))
        self.held = self._stages.own
        self.model = nn.Module()
        del self._cut, self.slots

    @override
    def build_passes(self, footprint: Footprint | None) -> Callable[[Samples], None]:
        data_axes = [axis.name for axis in self.mesh.axes if axis.own_batches]
        passes = Passes(
            check_layered(self.problem),
            held=self._stages,
            order=self._schedule,
            micro_batches=self.settings.micro_batches,
            worker=self.worker,
            objective=self.tensors.objective,
            group=self.mesh.group("pipeline"),
            accumulate=self.algorithm.accumulate,
            autocast=self.algorithm.autocast,
            replica=self.mesh.ranks(*data_axes).index(self.mesh.rank),
            mesh=self.mesh,
        )
        return passes.run
