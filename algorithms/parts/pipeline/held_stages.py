"""Builds the pipeline stages that one worker holds."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from itertools import compress

import torch
from torch import nn

from algorithms.parts.context.split import ContextSplit
from algorithms.parts.experts.split import ExpertSplit
from algorithms.parts.pipeline.schedules import PipelineSchedule
from algorithms.parts.pipeline.stage_shapes import StageShapes
from algorithms.parts.pipeline.stages import costs_of, counted, holders, inputs_like, overwrite_inputs, split, units
from algorithms.parts.split_models.local_parameters import LocalParameter, local_parameters, observed_part
from algorithms.parts.split_models.unfilled import Unfilled
from algorithms.parts.tensor_parallel.layers import LayerSplit
from harness.core.worker import Worker
from harness.core.worker.shards import Part
from harness.errors import UserError
from harness.problems.chain import chain_of
from harness.problems.chunked_head import mark_head_
from harness.problems.fake_models import give_memory_
from harness.problems.layered import Layered
from harness.problems.outline import META, shapes_of
from harness.problems.trial_model import throw_away_model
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
        part: where the held parameters lie in the unsplit model, for `worker.observe`.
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
        """Record in each tied parameter the ranks that hold it, given the global ranks of the pipeline."""
        rank_of = {stage: rank for index, rank in enumerate(ranks) for stage in order.held(index, len(ranks))}
        for each in self.parameters:
            holding = sorted({rank_of[stage] for stage in self.stages_of[each.name]})
            each.tied_ranks = tuple(holding) if len(holding) > 1 else ()

    def no_input_gradient(self, number: int) -> None:
        """Raise an error if a stage's input got no gradient, unless the optimizer treats that like a zero gradient."""
        if not self.plain_sgd:
            effect = (
                "which earlier stages cannot distinguish from zeros: freeze their parameters, or use algorithm=fsdp"
            )
            raise UserError(f"a batch has given the input of pipeline stage {number} no gradient, {effect}")


class _Copy(nn.Module):
    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        return inputs.clone()


def hold_stages(
    problem: Layered,
    worker: Worker,
    balance: str,
    samples: int,
    num_stages: int,
    numbers: Sequence[int],
    layers: LayerSplit | None = None,
    autocast: str | None = None,
    plain_sgd: bool = True,
    wrapped: Callable[[nn.Sequential], nn.Sequential] | None = None,
    experts: ExpertSplit | None = None,
    context: ContextSplit | None = None,
) -> HeldStages:
    """Build the model, cut it into stages, and keep only this worker's stages.

    Args:
        balance: the cost by which stages are balanced, see balance.py.
        samples: the number of samples that go through the model at once.
        numbers: the indices of the stages to keep.
        layers: the tensor-parallel split of layers; None without tensor parallelism.
        autocast: the dtype of `torch.autocast`; None without it.
        wrapped: a function that wraps each kept stage, for example in FSDP.
        experts: the split of experts among workers; None without expert parallelism.
        context: the split of sequences among workers; None without context parallelism.
    """
    measured = _measured_costs(problem, worker, samples, autocast) if balance == "measured" else None
    built = None if problem.is_fake else Unfilled(problem, worker)
    model = shapes_of(problem) if built is None else built.model
    with worker.clock.paused():
        mark_head_(problem, model)
        with nullcontext() if built is None else built.with_zeros():
            chain = chain_of(model, inputs_like(problem, 1, META).shape[1:])
        stages = split(chain, num_stages, measured or counted(units(chain), balance, problem, samples))
        frozen = next(number for number, stage in enumerate(stages) if trainable(stage))
        cut = context.local_output if context else None
        shapes = StageShapes(problem, [len(stage) for stage in stages], layers, frozen, autocast, cut)
        own = nn.ModuleList(stages[number] for number in numbers)
        if problem.is_fake:
            give_memory_(model, worker.device, own)
        others = {*nn.ModuleList(stages).modules()} - {*own.modules()}
        run_elsewhere(path for path, module in model.named_modules() if module in others)
        held_by = holders(stages)
        parameters = local_parameters(model, own)
        stages_of = {each.name: held_by[each.tensor] for each in parameters}
        if experts is not None:
            experts.split_(model, [*parameters, *(built.slots if built else ())], own)
        if layers is not None:
            layers.split_(model, [*parameters, *(built.slots if built else ())], own)
        if context is not None:
            context.split_(model)
        for stage in compress(stages, overwrite_inputs(problem, stages)):
            stage.insert(0, _Copy())
        kept = [stage if number in numbers else nn.Sequential() for number, stage in enumerate(stages)]
        part = observed_part(parameters, worker)
        for number in numbers if wrapped else ():
            kept[number] = wrapped(kept[number])  # type: ignore[misc]
        if built is not None:
            built.fill_(nn.ModuleList(kept))
    return HeldStages(kept, numbers, shapes, part, parameters, stages_of, plain_sgd)


def _measured_costs(problem: Layered, worker: Worker, samples: int, autocast: str | None) -> list[float]:
    """Return the measured seconds of each unit of layers (see `units`).

    Rank 0 times a temporary model, so that training is not affected.
    """
    with worker.clock.paused(), unwatched():
        if worker.rank == 0:
            chain = chain_of(
                throw_away_model(problem, worker.device, worker.seed), inputs_like(problem, 1, META).shape[1:]
            )
        else:
            chain = chain_of(shapes_of(problem))
    with (
        forked_generators(),
        torch.autocast(worker.device.type, getattr(torch, autocast)) if autocast else nullcontext(),
    ):
        return costs_of(chain, "measured", problem, samples, worker)
