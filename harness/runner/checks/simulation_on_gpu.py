"""Checks a simulation with `hardware.values_on=cuda`: whether it can use the GPU, and whether its replicas fit there.

A worker holds from two to about ten copies of the model, depending on the algorithm and the optimizer. So the memory is
not estimated. If it may be scarce, the run is tried for a few steps, and then with fewer workers.
"""

from bisect import bisect_left
from contextlib import suppress
from dataclasses import replace
from typing import Any

import torch

from hardware.simulated.execution.real_values import release_replicas
from hardware.simulated.machine import Simulated
from harness.core.program.program import Ending
from harness.errors import RanOutOfMemory, UserError
from harness.problems.native_loss import NativeLoss
from harness.runner.checks import Findings
from harness.runner.program.making import make_program
from harness.runner.setup import Setup

AMPLE_COPIES = 32  # a GPU with room for this many copies of the model for each rank needs no trial
TRIED_STEPS = 3
USABLE = 0.9  # of the free memory; the rest is left for evaluations and for fragmentation


def simulates_on_gpu(setup: Setup) -> bool:
    """Return whether a run is a simulation whose tensors lie on a real GPU."""
    return isinstance(setup.hardware, Simulated) and setup.hardware.values_on == "cuda"


def keep_host_work_on_cpu(setup: Setup) -> Findings:
    """Compute on the CPU after all if the simulated work is in the host's memory or in native kernels."""
    if not simulates_on_gpu(setup):
        return []
    assert isinstance(setup.hardware, Simulated)
    if setup.algorithm.needs_shared_memory:
        note = (
            f"hardware.values_on=cuda has no effect, since the workers of algorithm={setup.choices['algorithm']} "
            "share a model in the host's memory: a number of threads may help"
        )
    elif setup.algorithm.releases_gil(setup.problem) or _takes_native_passes(setup):
        note = (
            f"hardware.values_on=cuda has no effect, since problem={setup.choices['problem']} "
            "runs a native kernel on CPUs: a number of threads may help"
        )
    else:
        return []
    return [replace(setup, hardware=replace(setup.hardware, values_on=1)), note]


def _takes_native_passes(setup: Setup) -> bool:
    return isinstance(setup.problem, NativeLoss) and not setup.hardware.has_gpus


def check_replicas_fit(setup: Setup) -> Findings:
    """Refuse more simulated workers than the real GPU has room for, and name the number that fits."""
    num_workers = setup.num_workers
    if not simulates_on_gpu(setup) or num_workers == 1 or not setup.settings.weights.check_memory:
        return []
    free_bytes = _count_free_bytes()
    model_bytes = setup.problem.model_facts.total_bytes
    if AMPLE_COPIES * (num_workers + setup.num_servers) * model_bytes < free_bytes or _fits(setup):
        return []
    smaller_runs = _list_smaller_runs(setup)
    num_fitting = bisect_left(smaller_runs, True, key=lambda smaller: not _fits(smaller))
    if num_fitting:
        raise UserError(
            f"with hardware.values_on=cuda, {num_workers} workers with a model of {model_bytes / 1e9:.3g} GB "
            f"do not fit into the GPU, of which {free_bytes / 1e9:.3g} GB are free: "
            f"set hardware.num_workers={smaller_runs[num_fitting - 1].num_workers}, the most that fit, "
            "or compute with hardware.values_on=1"
        )
    raise UserError(
        f"with hardware.values_on=cuda, {num_workers} workers with a model of {model_bytes / 1e9:.3g} GB "
        f"do not fit into the GPU, of which {free_bytes / 1e9:.3g} GB are free: "
        "use a smaller model or batch, or compute with hardware.values_on=1"
    )


def _count_free_bytes() -> int:
    """Return the GPU's free memory, with that in torch's cache."""
    release_replicas()
    return torch.cuda.mem_get_info()[0] + torch.cuda.memory_reserved() - torch.cuda.memory_allocated()


def _list_smaller_runs(setup: Setup) -> list[Setup]:
    """Return the run with each smaller number of workers that its algorithm accepts, in increasing order."""
    runs = []
    for num_workers in range(1, setup.num_workers):
        with suppress(UserError):
            smaller = replace(setup, hardware=replace(setup.hardware.even(), num_workers=num_workers))
            smaller.preflight  # noqa: B018 - it raises if the algorithm refuses this number
            runs.append(smaller)
    return runs


def _shorten_period(setup: Setup) -> Setup:
    """Return a run whose replicas synchronize within the tried steps, if it allows that. They then take most memory."""
    period = vars(setup.algorithm).get("period")
    if isinstance(period, int) and period >= TRIED_STEPS:
        with suppress(UserError):
            settings: dict[str, Any] = {"period": TRIED_STEPS - 1}
            shortened = replace(setup, algorithm=replace(setup.algorithm, **settings))
            shortened.preflight  # noqa: B018 - it raises if the algorithm refuses this period
            return shortened
    return setup


def _fits(setup: Setup) -> bool:
    """Return whether the first steps of a run stay within the GPU's memory. The run itself reports other failures."""
    setup = _shorten_period(replace(setup, timed_as=None))
    program = make_program(setup)
    tried_samples = TRIED_STEPS * setup.update_samples * (1 if setup.algorithm.synchronous else setup.num_workers)
    ending = Ending(epochs=tried_samples / setup.problem.num_samples)
    program = replace(program, ending=ending, milestones=program.milestones[-1:], steering_metrics=(), replay=())
    limit_bytes = USABLE * _count_free_bytes() + torch.cuda.memory_allocated()
    torch.cuda.reset_peak_memory_stats()
    failure = setup.machine.execute(program, lambda samples: None).failure
    if isinstance(failure, KeyboardInterrupt):
        raise failure
    return not isinstance(failure, RanOutOfMemory) and torch.cuda.max_memory_allocated() <= limit_bytes
