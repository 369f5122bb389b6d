"""Closed forms of the bytes that algorithms send, from which `closed_forms.py` sums those of an update.

With tensor parallelism, T workers together send for an activation of n bytes

    T n       to an all-reduce: after a row-parallel layer, and in the backward pass before a column-parallel one
    n         to an all-gather, and T n to a reduce-scatter: both with sequence parallelism, one in each pass

The first layer's inputs have no gradient. Sharding or gathering the sequence, and gathering the output features, takes
one all-gather in one of the passes; a parallel loss reduces three values per position instead. Gradients of replicated
weights are all-reduced once per batch.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import prod
from typing import Any

import torch
from torch import nn
from torch.distributed.tensor import Replicate

from algorithms.parts.compression.power_sgd import PowerSGD
from algorithms.parts.pipeline.stage_shapes import StageShapes
from algorithms.parts.pipeline.stages import count_costs, find_units, split_into_stages
from algorithms.parts.split_models.mesh import MeshSizes
from algorithms.parts.tensor_parallel.plan import (
    COLUMN,
    ROW,
    SEQUENCE,
    find_placement,
    partial_parameters,
    sequence_parallel_layers,
)
from harness.problems.base import Problem
from harness.problems.layered import Layered
from harness.problems.outline import META, shapes_of

_NUMBERS = 3  # values per position: the largest score, the sum of exponentials and the target's


@dataclass(frozen=True)
class _Pass:
    """The input and the output of a module, for one sample."""

    name: str
    given: torch.Tensor
    output: torch.Tensor

    @property
    def back_bytes(self) -> int:
        """The size of the input's gradient."""
        return self.given.nbytes * self.given.requires_grad


def bytes_of_mean(compression: Any, problem: Problem, vector: torch.Tensor, num_workers: int) -> int:
    """Return what all workers together send to average a vector like the parameters."""
    if num_workers == 1:
        return 0
    if not isinstance(compression, PowerSGD):
        return compression.num_bytes(vector) * num_workers
    shapes = [each.shape for each in problem.build_model(torch.device("cpu"), seed=0).parameters()]
    matrices = [(prod(shape[:1]), prod(shape[1:])) for shape in shapes]
    rank = compression.matrix_rank
    numbers = sum(min(rank * (rows + columns), rows * columns) for rows, columns in matrices)
    return numbers * vector.element_size() * num_workers


def messages_per_step(mixing: Any, num_workers: int) -> float:
    """Return the number of edges of a gossip graph, averaged over its period."""
    rows = [row for rank in range(num_workers) for row in mixing.rows(num_workers, rank)]
    return sum(len(row.sends) for row in rows) / mixing.period(num_workers)


def holders(schedule: Any, num_workers: int) -> list[int]:
    """Return the rank of each stage of a pipeline schedule."""
    held = [(stage, rank) for rank in range(num_workers) for stage in schedule.held(rank, num_workers)]
    return [rank for _, rank in sorted(held)]


def bytes_handed_on(problem: Layered, balance: str, holders: Sequence[int], samples: int) -> float | None:
    """Return the activations and gradients that stages send each other; None if timing decides where they are cut."""
    if balance == "measured":
        return None
    model = shapes_of(problem)
    stages = split_into_stages(model, len(holders), count_costs(find_units(model), balance, problem, samples))
    given = StageShapes(problem, [len(stage) for stage in stages])(samples)[1:-1]
    crosses = [before != after for before, after in pairwise(holders)]
    return float(sum(2 * each.nbytes for each, across in zip(given, crosses, strict=True) if across))


def bytes_of_batch(problem: Layered, num_workers: int, samples: int, sequence_parallel: bool) -> float:
    """Return what all tensor-parallel workers together send for one batch."""
    if num_workers == 1:
        return 0.0
    model = shapes_of(problem)
    plan = problem.tensor_plan()
    inside = sequence_parallel_layers(plan) if sequence_parallel else set()
    passes = _passes(model, problem)
    columns = {id(each.given): each for each in passes if plan.get(each.name) == COLUMN}.values()
    rows = [each.output.nbytes for each in passes if plan.get(each.name) == ROW]
    summed = sum(rows) + sum(each.back_bytes for each in columns)
    gathered = sum(rows) + sum(each.given.nbytes for each in columns) if sequence_parallel else 0
    weights = sum(model.get_parameter(name).nbytes for name in partial_parameters(model, plan, inside))
    edges = _edges(model, plan, passes, inside, in_parts := _ends_open(model, plan) and problem.has_objective_of_part)
    if in_parts:
        summed += (
            _NUMBERS * passes[-1].output[..., 0].to(torch.promote_types(passes[-1].output.dtype, torch.float32)).nbytes
        )
    return samples * (num_workers * summed + gathered + edges) + num_workers * weights


def bytes_of_gradients(problem: Layered, shape: MeshSizes) -> float:
    """Return what all workers together send to average their gradients over the data axis."""
    if shape.data == 1:
        return 0.0
    model = shapes_of(problem)
    plan = problem.tensor_plan()
    copies = {name: isinstance(find_placement(model, plan, name), Replicate) for name, _ in model.named_parameters()}
    sizes = {
        name: parameter.nbytes * (shape.tensor if copies[name] else 1) for name, parameter in model.named_parameters()
    }
    return shape.data * float(sum(sizes.values()))


def _ends_open(model: nn.Module, plan: Mapping[str, str]) -> bool:
    """Return whether the last layer's outputs are split by feature."""
    split = [how for name, _ in model.named_modules() if (how := plan.get(name, SEQUENCE)) != SEQUENCE]
    return split[-1:] == [COLUMN]


def _edges(model: nn.Module, plan: Mapping[str, str], passes: list[_Pass], inside: set[str], in_parts: bool) -> int:
    """Return the bytes per sample of sharding and gathering the sequence, and of gathering the output."""
    total = 0
    before = False
    for each in passes:
        if "." not in each.name:
            if before != (each.name in inside):
                total += each.given.nbytes if before else each.back_bytes
            before = each.name in inside
            last = each
    return total + (last.output.nbytes if (before or _ends_open(model, plan)) and not in_parts else 0)


def _passes(model: nn.Module, problem: Layered) -> list[_Pass]:
    """Return the input and output of every module, in the order in which they finish."""
    found: list[_Pass] = []

    def seen(name: str) -> Any:
        return lambda _, given, output: found.append(_Pass(name, given[0], output))

    for name, module in model.named_modules():
        if name:
            module.register_forward_hook(seen(name))
    shape, dtype = problem.layout(torch.zeros(1, dtype=torch.int32))[0]
    model(torch.zeros(shape, dtype=dtype, device=META))
    return found
