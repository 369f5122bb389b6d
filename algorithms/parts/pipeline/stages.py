"""The stages of a pipeline: consecutive layers of a chain, each stage on one worker.

A chain is cut between units. A unit is a layer with parameters and the layers without any that follow it, such as an
activation. So every stage has parameters, and its in-place operators change only tensors that it has computed itself.
"""

from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.pipeline.balance import count_parameters, partition_layers, time_layers
from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from harness.core.worker import Worker
from harness.errors import Unfit, UserError, require
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem
from harness.problems.layered import Layered
from harness.problems.outline import outlines, shapes_of
from harness.problems.structure.chain import chain_of, is_chain


def check_layered(problem: Problem) -> Layered:
    """Return the problem, and raise `Unfit` if its model is not a chain of layers."""
    if not isinstance(problem, Layered) or not most_stages(problem):
        kinds = "an nn.Sequential, or a Hugging Face decoder of the Llama or GPT-2 kind"
        raise Unfit(f"a pipeline cuts a chain of layers ({kinds}), and this model is not one; algorithm=fsdp takes any")
    return problem


def check_costs(problem: Problem, balance: str) -> None:
    """Raise a `UserError` that names the alternatives, if `balance` is "measured" and the model has fake tensors."""
    rule = "must be layers, blocks, parameters or flops for a problem with fake tensors"
    require(balance != "measured" or not problem.is_fake, "algorithm.balance", rule, balance)


def check_stages(
    problem: Problem, num_workers: int, stages_per_worker: int, field: str, names: SettingNames = ALGORITHM_NAMES
) -> None:
    """Raise a `UserError` for more stages than layers with parameters. It suggests fewer workers, or a deeper model.

    Args:
        field: the setting that says how many workers have stages.
    """
    problem = check_layered(problem)
    layers = most_stages(problem)
    if problem.opened_layers:
        layers = len(find_units(chain_of(shapes_of(problem), opened=problem.opened_layers)))
    most = layers // stages_per_worker
    needed = num_workers * stages_per_worker
    if needed > layers:
        fixes = [f"{field}={most}"] if most > 0 else []
        if deeper := problem.deepened(needed):
            fixes.append(deeper)
        if stages_per_worker > 1 and num_workers <= layers:
            fixes.append(f"{names.pipeline_schedule}=one_f_one_b, which has one stage per worker")
        remedy = f"set {', or '.join(fixes)}" if fixes else "use a deeper model"
        demand = f"{field}={num_workers} needs {needed} layers with parameters, {stages_per_worker} per worker"
        raise UserError(f"{demand}, and the model has {layers}: {remedy}", field)


@cached_on_problem
def most_stages(problem: Problem) -> int:
    """Return the most stages into which the model can be cut between its outermost layers; 0 if it is not a chain."""
    if not isinstance(problem, Layered):
        return 0
    model = shapes_of(problem)
    return len(find_units(chain_of(model))) if is_chain(model) else 0


def find_units(model: nn.Sequential) -> list[nn.Sequential]:
    """Return the units between which a model can be cut: each is a layer with parameters and the next ones without.

    `nn.Flatten` begins the next unit: torch does not allow a stage to return a view, which could be overwritten.

    >>> [len(unit) for unit in find_units(nn.Sequential(nn.Linear(2, 2), nn.ReLU(), nn.Flatten(), nn.Linear(2, 1)))]
    [2, 2]
    """
    layers = list(model)  # children() would leave out a module that occurs twice
    with_parameters = [index for index, layer in enumerate(layers) if count_parameters(layer)]
    begins = [0]
    for before, index in pairwise(with_parameters):
        flattens = [between for between in range(before + 1, index) if isinstance(layers[between], nn.Flatten)]
        begins.append(flattens[0] if flattens else index)
    return [nn.Sequential(*layers[begin:end]) for begin, end in pairwise([*begins, len(layers)])]


def split_into_stages(model: nn.Sequential, num_stages: int, costs: Sequence[float]) -> list[nn.Sequential]:
    """Split a model into stages, which share the model's parameters. `costs` has the cost of each of its units."""
    units = find_units(model)
    return [chain_layers(units[part.start : part.stop]) for part in partition_layers(costs, num_stages)]


def chain_layers(parts: Iterable[nn.Sequential]) -> nn.Sequential:
    """Concatenate several `nn.Sequential`s into one."""
    return nn.Sequential(*[layer for part in parts for layer in part])


def costs_of(model: nn.Sequential, balance: str, problem: Layered, samples: int, worker: Worker) -> list[float]:
    """Return the cost of each unit of layers (see `find_units`), the same on all workers.

    Measuring is part of the run's time.

    Args:
        balance: the cost by which stages are balanced, see balance.py.
        samples: the number of samples that go through the model at once.
    """
    if balance == "measured":
        return _measure_units(find_units(model), inputs_like(problem, samples, worker.device), worker)
    with worker.clock.paused():
        return count_costs(find_units(model), balance, problem, samples)


def count_costs(parts: Sequence[nn.Sequential], balance: str, problem: Layered, samples: int) -> list[float]:
    """Return the cost of each unit of layers (see `find_units`), for every `balance` except "measured"."""
    if balance == "layers":
        return [1.0] * len(parts)
    if balance == "blocks":  # the embedding and the head count as a quarter of a block each
        return [0.25 if index in (0, len(parts) - 1) else 1.0 for index in range(len(parts))]
    if balance == "parameters":
        return [float(count_parameters(part)) for part in parts]
    flops = [layer.flops for layer in outlines(problem, samples)]
    ends = [0, *accumulate(map(len, parts))]
    return [sum(flops[begin:end]) for begin, end in pairwise(ends)]


def _measure_units(units: Sequence[nn.Module], inputs: torch.Tensor, worker: Worker) -> list[float]:
    """Return the measured compute time of each unit in seconds. Rank 0 measures, and sends the result to the others."""

    def read_stopwatch() -> float:
        worker.timing.synchronize()
        return worker.timing.read_stopwatch()

    costs = torch.zeros(len(units), dtype=torch.float64, device=worker.device)
    if worker.rank == 0:
        costs.copy_(torch.tensor(time_layers(units, inputs, read_stopwatch)))
    dist.broadcast(costs, 0)
    return costs.tolist()


def inputs_like(problem: Layered, samples: int, device: torch.device) -> torch.Tensor:
    """Return zeros with the shape and dtype of the first layer's inputs."""
    shape, dtype = problem.layout(torch.zeros(samples, dtype=torch.int32))[0]  # the first entry describes the inputs
    return torch.zeros(shape, dtype=dtype, device=device)


def find_holders(stages: Sequence[nn.Module]) -> dict[torch.Tensor, list[int]]:
    """Return for each parameter and buffer the indices of the stages that hold it."""
    holders: dict[torch.Tensor, list[int]] = {}
    for number, stage in enumerate(stages):
        for tensor in (*stage.parameters(), *stage.buffers()):
            holders.setdefault(tensor, []).append(number)
    return holders


def overwrite_inputs(problem: Layered, parts: Sequence[nn.Sequential]) -> list[bool]:
    """Return for each part whether it may overwrite its input. That input is a leaf, so the part needs a copy."""
    if problem.is_fake:
        return [False] * len(parts)
    layers = outlines(problem, 2)
    ends = [0, *accumulate(map(len, parts))]
    # Any in-place layer counts, since the layers before it may return their input or a view of it.
    return [any(layer.in_place for layer in layers[begin:end]) for begin, end in pairwise(ends)]
