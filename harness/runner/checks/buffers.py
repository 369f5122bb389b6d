"""Refuses a run whose model would take a buffer from one worker, although each worker's data give another value."""

import torch

from algorithms.parts.servers.algorithm import ServerAlgorithm
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import dry_run_model, on_dry_run_device
from harness.runner.program.making import may_buffers_differ
from harness.runner.setup import Setup
from harness.state.buffers import ChangedBuffers

_TAKE_ONE = "set '++problem.pooled_buffers=[]' to take those of one worker"


def check_buffers(setup: Setup) -> list[str]:
    """Ask for `problem.pooled_buffers` if the workers' data differ, and decide a buffer without a stated role."""
    problem = setup.problem
    if not may_buffers_differ(setup):
        return []
    if problem.pooled_buffers and _has_common_statistics(setup):
        cause = f"algorithm={setup.choices['algorithm']} pools only BatchNorm, and not problem.pooled_buffers"
        raise UserError(f"{cause}: use an algorithm such as ddp or local_sgd, or {_TAKE_ONE}")
    if problem.pooled_buffers is not None:
        return []
    unstated = [name for name in problem.traits.changed_buffers if name not in problem.traits.statistics]
    independent = _list_independent_of_data(problem) if unstated else []
    if names := [name for name in unstated if name not in independent]:
        shown = ", ".join(names[:4]) + (" and others" if len(names) > 4 else "")
        cause = f"the workers' data differ, and training changes the buffers {shown}"
        pool = "list those to average, as in '++problem.pooled_buffers=[NAME,[MEAN,VARIANCE]]'"
        fix = _TAKE_ONE if _has_common_statistics(setup) else f"{pool}, or {_TAKE_ONE}"
        raise UserError(f"{cause}: {fix}")
    return []


def _has_common_statistics(setup: Setup) -> bool:
    """Return whether workers update one copy of the statistics in any order, which needs each layer's momentum."""
    algorithm = setup.algorithm
    has_common_model = algorithm.needs_shared_memory or isinstance(algorithm, ServerAlgorithm)
    return has_common_model and not (algorithm.synchronous or algorithm.decentralised)


def _list_independent_of_data(problem: Problem) -> list[str]:
    """Return the buffers that two different batches change alike, as a count of steps or spectral norm's vectors."""
    samples = problem.samples_to_inspect()
    if problem.is_large or len(samples) < 5:  # the dry runs of a large model have no true values
        return []
    first = _change_buffers(problem, samples[:2])
    second = _change_buffers(problem, samples[2:5])  # another size, so that counts of labels cannot agree by chance
    return [name for name in first.keys() & second.keys() if torch.equal(first[name], second[name])]


def _change_buffers(problem: Problem, samples: torch.Tensor) -> dict[str, torch.Tensor]:
    """Return the dense buffers that one forward pass changes in a new model."""
    with dry_run_model(problem) as model:
        buffers = ChangedBuffers(model, frozen_too=True)
        problem.loss(model, on_dry_run_device(samples))
        return {name: buffer for name, buffer in buffers.copies().items() if buffer.layout == torch.strided}
