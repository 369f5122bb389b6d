"""Estimates what a search costs. Its samples decide how it searches, and its minutes only inform the user."""

import math

import torch
from torch.autograd.graph import saved_tensors_hooks
from torch.utils.flop_counter import FlopCounterMode

from hardware.simulated.machine import Simulated
from harness.errors import guard_optional_check
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.runner.setup import Setup

# A model is slow if its budget has more flops than a core or a GPU computes in about half an hour.
SLOW_CPU_FLOPS = 1e14
SLOW_GPU_FLOPS = 3e16
GPU_FLOPS = 1e12  # the trials of a run with a GPU use it if the budget has more flops, which take a core 20 s
PASS_FLOPS = 2e10  # a rung divides a step of more flops into micro-batches, since its activations may not fit
# The samples of a search, in budgets of one worker. A model that learns quickly needs far fewer, and a noisy one more.
LADDER_BUDGETS = 2.0
ROW_BUDGETS = 0.5
ROW_STEPS = 64  # a row's trials also take this many of its steps, which matter if it has many workers
OVERHEAD = 2.0  # with their evaluations and their set-up, trials take this multiple of the time of their steps


@cached_on_problem
def count_sample_flops(problem: Problem) -> float:
    """Return about the flops of training on one sample, from a forward pass over a few; 0 if that pass fails."""
    with guard_optional_check(), dry_run_model(problem) as model, FlopCounterMode(display=False) as counter:
        samples = first_samples(problem)
        problem.loss(model, samples)
        return 3 * counter.get_total_flops() / len(samples)
    return 0.0


@cached_on_problem
def count_sample_bytes(problem: Problem) -> float:
    """Return about the bytes that a forward pass saves for each further sample; 0 if that pass fails."""
    saved_bytes: list[int] = []  # of each pass

    def count(tensor: torch.Tensor) -> torch.Tensor:
        saved_bytes[-1] += tensor.numel() * tensor.element_size()
        return tensor

    with guard_optional_check(), dry_run_model(problem) as model, saved_tensors_hooks(count, lambda tensor: tensor):
        for size in (2, 4):  # the weights that both passes save cancel out
            saved_bytes.append(0)
            problem.loss(model, first_samples(problem, size))
        return max(0, saved_bytes[1] - saved_bytes[0]) / 2
    return 0.0


def count_budget_flops(setup: Setup, epochs: float) -> float:
    """Return about the flops of training a run's problem for some epochs."""
    return count_sample_flops(setup.problem) * epochs * setup.problem.num_samples


def uses_gpu(setup: Setup) -> bool:
    """Return whether a run computes its values on a real GPU."""
    hardware = setup.hardware
    return hardware.values_on == "cuda" if isinstance(hardware, Simulated) else hardware.has_gpus


def is_slow(setup: Setup, epochs: float) -> bool:
    """Return whether a model is too large or too slow for a ladder, with a budget of some epochs."""
    most_flops = SLOW_GPU_FLOPS if uses_gpu(setup) else SLOW_CPU_FLOPS
    return setup.problem.is_large or count_budget_flops(setup, epochs) > most_flops


def round_samples(samples: float) -> int:
    """Return an estimate with two digits.

    >>> round_samples(53_910.0), round_samples(7.2)
    (54000, 7)
    """
    return round(round(samples, 1 - math.floor(math.log10(max(1.0, samples)))))


def describe_price(goal: str, trial_samples: int, other_samples: float, sample_s: float) -> str:
    """Return the line that says what the goal of a search will take, from the host's seconds for a sample.

    >>> describe_price("the answer", 54_000, 20_000, 1e-3)
    'the answer will take about 74,000 samples and 2 minutes, of which trials take 54,000 samples'
    """
    samples = round_samples(trial_samples + other_samples)
    minutes = max(1, round_samples(OVERHEAD * samples * sample_s / 60))
    time = f"{minutes:,} minute{'s' if minutes > 1 else ''}"
    return f"{goal} will take about {samples:,} samples and {time}, of which trials take {trial_samples:,} samples"
