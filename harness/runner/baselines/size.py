"""Decides whether a baseline fits on one device and in the host's memory, and whether it would take too long.

With ideal scaling, the two baselines of a run on 8 workers take 16 times as long as the run. So a real baseline takes
only `FEW_STEPS` if its model is large, or about `PILOT_S` if it would need more than `LONG_S`. It then gives only a
throughput, which includes its slow first step. A baseline that follows its run may take twice the run's time. Nothing
is shortened for these reasons with `baseline=full`, or for a run of one worker without checkpoints. A baseline that
is a job of its own on Slurm is shortened only if its model is large.

The run on one worker takes only about `TIMED_STEPS` steps. The time of its other steps is extrapolated from the rate
in the second half of the timed ones. It runs whole with `baseline=full`.
"""

import math
import time
from dataclasses import replace

import torch
from torch import nn

from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.torch_schedulers import TorchSchedule
from hardware.real.cores import cuda
from harness.budget import USUAL_OBSERVATIONS, Budget
from harness.core.declarations.memory_use import GIB
from harness.environment.limits import free_bytes
from harness.errors import DoesNotFit, RanOutOfMemory, TwinclockError, is_failed_allocation
from harness.runner.program.timed_as import why_untimed
from harness.runner.setup import Setup
from harness.state.random_streams import forked_generators
from harness.target import Target

FEW_STEPS = 10  # the fewest steps of a shortened baseline
TIMED_STEPS = 64  # the steps of the run with one worker
TIMED_CHUNKS = 32  # its calls of a native kernel, if it has one; a shorter run would have smaller chunks than the whole
FEW_OBSERVATIONS = 10  # the rows in the history of a baseline whose probes (extra evaluations) locate the target
LONG_S = 300.0  # a real baseline is shortened if, at its measured speed, it would need longer than this
PILOT_S = 10.0  # the training time over which the speed is measured, and about the length of a shortened baseline
PAUSE_S = 1.0  # a longer gap between two progress reports counts as an evaluation
CUT_FRACTION = 0.02  # the fraction of the budget for a short baseline that replaces an interrupted one


def why_no_room(wanted: Setup) -> str:
    """Return why a run on one worker cannot fit in memory, as "does not fit: ..."; "" if it may fit.

    Activations are not counted, and no weights are allocated.
    """
    if refusal := why_untimed(wanted):
        if isinstance(refusal, DoesNotFit):
            return f"does not fit: the large model needs {refusal.peak_bytes / GIB:.4g} GiB on one device"
        return f"is refused: {refusal}"
    if not wanted.problem.is_large:
        return ""
    facts = wanted.problem.model_facts
    optimizer = wanted.algorithm.known_settings.optimizer
    num_states = _count_state_tensors(optimizer) if optimizer else 0
    training_bytes = facts.total_bytes + facts.trained_bytes * (1 + num_states)  # the 1 is the gradient
    devices = cuda.devices() if wanted.hardware.kind == "real" and wanted.hardware.has_gpus else []
    if devices and training_bytes > (gpu_bytes := devices[0].memory_bytes):
        needs = f"weights, gradients and optimizer state take {training_bytes / 1e9:.3g} GB"
        return f"does not fit: {needs}, and one GPU has {gpu_bytes / 1e9:.3g} GB"
    host_bytes = facts.total_bytes if devices else training_bytes
    free = free_bytes()
    if host_bytes > free:
        needs = f"it takes {host_bytes / 1e9:.3g} GB of the host's memory"
        return f"does not fit: {needs}, and {free / 1e9:.3g} GB are free"
    return ""


def _count_state_tensors(optimizer: Optimizer) -> int:
    """Return how many parameter-sized state tensors an optimizer keeps, measured by a step on a small matrix."""
    with forked_generators(0):
        matrix = nn.Parameter(torch.randn(4, 4))
        matrix.grad = torch.randn(4, 4)
        try:
            bound = replace(optimizer, groups=[]).bind({"weight": matrix}, 1e-3)
            bound.step(1e-3)
        except Exception:  # the optimizer needs the real model; a baseline that does not fit is dropped later
            return 0
    tensors: list[torch.Tensor] = []
    for state in bound.state.values():
        tensors += [value for value in state.values() if isinstance(value, torch.Tensor)]
    return sum(tensor.numel() == matrix.numel() for tensor in tensors)


def is_out_of_memory(failure: BaseException | None) -> bool:
    """Return whether a run has failed because a device or the host ran out of memory."""
    if isinstance(failure, TwinclockError):
        return isinstance(failure, RanOutOfMemory | DoesNotFit)
    return isinstance(failure, Exception) and is_failed_allocation(failure)


def may_be_shortened(setup: Setup) -> bool:
    """Return whether a run's baselines may be shortened, since they may far outlast it or delay its checkpoints."""
    may_hold_up_run = setup.num_workers > 1 or setup.settings.checkpoint.is_on
    return setup.settings.baseline in ("auto", "fresh") and setup.hardware.kind == "real" and may_hold_up_run


def shorten_run(wanted: Setup, samples: float = 0.0) -> Setup | None:
    """Return the setup cut to about `samples` samples, but at least `FEW_STEPS` steps; None if that is no shorter."""
    steps = max(FEW_STEPS, math.ceil(samples / wanted.stride))
    epochs = steps * wanted.stride / wanted.problem.num_samples
    if epochs >= wanted.epochs:
        return None
    settings = replace(wanted.settings, budget=Budget(epochs, 1), target=Target(None))
    return replace(wanted, settings=settings, stop_epochs=math.inf)


def keep_first_steps(alone: Setup) -> Setup | None:
    """Return the first steps of a run with one worker, which suffice for its throughput; None if it must run whole.

    Each half of these steps has whole periods of the algorithm. A search or an ensemble plans its work by the budget.
    """
    if alone.algorithm.compared_with != "sgd" or alone.algorithm.plans_by_budget or alone.settings.baseline == "full":
        return None
    schedule = alone.algorithm.known_settings.schedule
    if isinstance(schedule, TorchSchedule) and schedule.follows_budget:
        return None  # a scheduler may fail if a fraction of a few steps rounds to 0
    steps = TIMED_CHUNKS if alone.algorithm.releases_gil(alone.problem) else TIMED_STEPS
    period_samples = count_period_samples(alone)
    samples = 2 * period_samples * math.ceil(steps * alone.stride / 2 / period_samples)
    budget = Budget(min(alone.epochs, samples / alone.problem.num_samples), 2)
    return replace(alone, settings=replace(alone.settings, budget=budget, target=Target(None)), stop_epochs=math.inf)


def count_period_samples(setup: Setup) -> float:
    """Return the samples after which the work of a run repeats."""
    preflight = setup.preflight
    if preflight.rounds is not None:
        return preflight.rounds.mean_samples
    return (preflight.period or 1) * setup.step_samples


def thin_history(baseline: Setup) -> Setup:
    """Return a baseline with fewer evaluations than the default, if its probes draw its curve up to the target."""
    settings = baseline.settings
    has_probes = settings.target.level is not None and settings.target.resolution is not None
    if not has_probes or settings.budget.observations != USUAL_OBSERVATIONS:
        return baseline
    return replace(baseline, settings=replace(settings, budget=replace(settings.budget, observations=FEW_OBSERVATIONS)))


class TooLong(KeyboardInterrupt):
    """Ends a baseline that would take too long. The hardware stops its workers as it does for Ctrl-C."""

    def __init__(self, total_s: float, samples_per_s: float) -> None:
        super().__init__()
        self.total_s = total_s
        self.samples_per_s = samples_per_s


class PaceWatcher:
    """Watches a baseline's progress, and ends the baseline if it would take too long.

    Args:
        samples: the number of samples that the baseline is expected to process.
        run_s: the time of the run itself, if that is known already. The baseline may then take twice as long.
    """

    def __init__(self, samples: float, run_s: float = 0.0) -> None:
        self._samples = samples
        self._longest_s = max(LONG_S, 2 * run_s)
        self._first = 0  # the sample count of the first report that had samples
        self._last_s = 0.0  # the time of the last report
        self._trained_s = 0.0  # the time since `_first`, in which no gap counts for more than `PAUSE_S`

    def __call__(self, done: int) -> None:
        """Receive the number of samples processed so far. The time before the first samples does not count.

        Raises:
            TooLong: if the remaining samples would take too long.
        """
        before_s = self._last_s
        self._last_s = time.perf_counter()
        if not self._first:
            self._first = done
            return
        self._trained_s += min(self._last_s - before_s, PAUSE_S)
        if self._trained_s >= PILOT_S and done > self._first:
            rate = (done - self._first) / self._trained_s
            if (self._samples - done) / rate > self._longest_s:
                raise TooLong(self._samples / rate, rate)
