"""Builds the pipeline stages that one worker holds."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field

import torch
from torch import nn

from algorithms.parts.pipeline.nesting import open_nested_layers
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.pipeline.stage_shapes import StageShapes
from algorithms.parts.pipeline.stages import (
    costs_of,
    count_costs,
    find_holders,
    find_units,
    inputs_like,
    overwrite_inputs,
    split_into_stages,
)
from algorithms.parts.split_models.local_parameters import LocalParameter, local_parameters
from algorithms.parts.split_models.meta_model import MetaModel
from algorithms.parts.tensor_parallel.layers import LayerSplit
from harness.core.worker import Worker
from harness.core.worker.observing.shards import Part
from harness.errors import UserError
from harness.problems.dry_runs import throw_away_model
from harness.problems.fake.models import give_memory_
from harness.problems.layered import Layered
from harness.problems.outline import META, shapes_of
from harness.problems.structure.chain import chain_of
from harness.problems.tokens.chunked_head import mark_head_
from harness.state.building import run_elsewhere, unwatched
from harness.state.parameters import trainable
from harness.state.random_streams import forked_generators


@dataclass(frozen=True)
class HeldStages:
    """The stages of a model, of which a worker holds some.

    Args:
        stages: all stages of the model. Stages that the worker does not hold are empty.
        numbers: the indices of the stages that the worker holds.
        shapes: the shapes of the stages' inputs and outputs.
        part: where the held parameters lie in the unsplit model, for `worker.observe`; None if not needed.
        parameters: the trainable parameters that the worker holds.
        stages_of: the indices of all stages that use each held parameter, by the parameter's name.
        plain_sgd: whether the optimizer is SGD without momentum and weight decay.
    """

    stages: list[nn.Sequential]
    numbers: Sequence[int]
    shapes: StageShapes
    part: Part | None
    parameters: Sequence[LocalParameter] = ()
    stages_of: Mapping[str, Sequence[int]] = field(default_factory=dict)
    plain_sgd: bool = True

    @property
    def own(self) -> nn.ModuleList:
        """The stages that the worker holds."""
        return nn.ModuleList(self.stages[number] for number in self.numbers)

    def tie_(self, order: PipelineSchedule, ranks: Sequence[int]) -> None:
        """Set each parameter's `tied_ranks`, given the pipeline's schedule and the global ranks of its workers."""
        rank_of = {stage: rank for index, rank in enumerate(ranks) for stage in order.held(index, len(ranks))}
        for parameter in self.parameters:
            holding = sorted({rank_of[stage] for stage in self.stages_of[parameter.name]})
            parameter.tied_ranks = tuple(holding) if len(holding) > 1 else ()

    def no_input_gradient(self, number: int) -> None:
        """Raise an error if a stage's input got no gradient, unless the optimizer treats that like a zero gradient."""
        if not self.plain_sgd:
            cause = f"a batch has given the input of pipeline stage {number} no gradient"
            fix = "freeze their parameters, or use algorithm=fsdp"
            raise UserError(f"{cause}, which earlier stages cannot distinguish from zeros: {fix}")


class _Copy(nn.Module):
    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        return inputs.clone()


class CutModel:
    """Builds the model and cuts it into stages. The worker's stages may be split or wrapped until `fill_stages_`.

    This object keeps the stages of other workers in memory too, so drop it afterwards.

    Args:
        balance: the cost by which stages are balanced, see balance.py.
        samples: the number of samples that go through the model at once.
        numbers: the indices of the stages to keep.
        autocast: the dtype of `torch.autocast`; None without it.

    Attributes:
        model: the whole model, whose modules the stages share.
        stages: the worker's stages, by their indices.
        parameters: the trainable parameters of these stages.
        slots: the entries in which the caller records how it shards parameters: `parameters` and `MetaModel.slots`.
    """

    def __init__(
        self,
        problem: Layered,
        worker: Worker,
        *,
        balance: str,
        samples: int,
        num_stages: int,
        numbers: Sequence[int],
        autocast: str | None,
    ) -> None:
        problem = open_nested_layers(problem, num_stages)
        self._problem = problem
        self._autocast = autocast
        measured = _measure_costs(problem, worker, samples, autocast) if balance == "measured" else None
        self._meta_model = None if problem.is_fake else MetaModel(problem, worker)  # leaves large weights on "meta"
        self.model = self._meta_model.model if self._meta_model else shapes_of(problem)
        with worker.clock.paused():
            mark_head_(problem, self.model)  # if the loss is computed in chunks, the output layer will return losses
            with self._meta_model.with_zeros() if self._meta_model else nullcontext():  # makes "meta" layers callable
                chain = chain_of(self.model, inputs_like(problem, 1, META).shape[1:], problem.opened_layers)
            costs = measured or count_costs(find_units(chain), balance, problem, samples)
            stages = split_into_stages(chain, num_stages, costs)
            self._lengths = [len(stage) for stage in stages]  # the number of layers of each stage
            first_trainable = next(number for number, stage in enumerate(stages) if trainable(stage))
            self._num_frozen = first_trainable  # the stages before that one need no backward pass

            # Keep this worker's stages, and record which modules only other workers run.
            self.stages = {number: stages[number] for number in numbers}
            own_stages = nn.ModuleList(self.stages.values())
            if problem.is_fake:
                give_memory_(self.model, worker.device, own_stages)
            other_modules = set(nn.ModuleList(stages).modules()) - set(own_stages.modules())
            run_elsewhere(path for path, module in self.model.named_modules() if module in other_modules)

            self.parameters = local_parameters(self.model, own_stages)
            slots = self._meta_model.slots if self._meta_model else []
            self.slots = [*self.parameters, *slots]
            held_by = find_holders(stages)
            self._stages_of = {parameter.name: held_by[parameter.tensor] for parameter in self.parameters}
            for stage, overwrites_input in zip(stages, overwrite_inputs(problem, stages), strict=True):
                if overwrites_input:  # a received input is a leaf, which autograd forbids to change in place
                    stage.insert(0, _Copy())

    def fill_stages_(
        self,
        *,
        plain_sgd: bool,
        part: Part | None = None,
        layers: LayerSplit | None = None,
        cut_positions: Callable[[int, torch.Tensor], torch.Tensor] | None = None,
    ) -> HeldStages:
        """Initialise the worker's stages, and return them.

        Args:
            plain_sgd, part: see `HeldStages`.
            layers, cut_positions: how layers and sequences have been split; see `StageShapes`.
        """
        stages = [self.stages.get(number, nn.Sequential()) for number in range(len(self._lengths))]
        if self._meta_model:
            self._meta_model.fill_(nn.ModuleList(stages))
        numbers = list(self.stages)
        shapes = StageShapes(self._problem, self._lengths, layers, self._num_frozen, self._autocast, cut_positions)
        return HeldStages(stages, numbers, shapes, part, self.parameters, self._stages_of, plain_sgd)


def _measure_costs(problem: Layered, worker: Worker, samples: int, autocast: str | None) -> list[float]:
    """Return the measured seconds of each unit of layers (see `find_units`).

    Rank 0 times a temporary model, so that training is not affected.
    """
    with worker.clock.paused(), unwatched():
        if worker.rank == 0:
            model = throw_away_model(problem, worker.device, worker.seed)
            chain = chain_of(model, inputs_like(problem, 1, META).shape[1:], problem.opened_layers)
        else:  # the other ranks only receive the times, for which they need the number of units
            chain = chain_of(shapes_of(problem), opened=problem.opened_layers)
    autocasting = torch.autocast(worker.device.type, getattr(torch, autocast)) if autocast else nullcontext()
    with forked_generators(), autocasting:
        return costs_of(chain, "measured", problem, samples, worker)
