"""Times steps on this machine's cores and on its twin, and finds the factors that make both times equal.

A machine's speed changes within seconds. So the steps of a run and of its baselines take turns, in a few rounds.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from statistics import fmean, median

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.sgd import SGD
from hardware.base import Execution, Hardware
from hardware.simulated.machine import Simulated
from harness.budget import MOST_SAMPLES, Budget
from harness.calibration import twins
from harness.calibration.step_timer import COMPUTING, LOADING, KernelTimer, StepTimer
from harness.core.worker.program import Ending
from harness.records.own_steps import OwnStep
from harness.runner.baselines.setups import CONSTANT, keep_one_worker
from harness.runner.building.measured_step import solve_factor
from harness.runner.program.making import make_program
from harness.runner.scaling import Scaling
from harness.runner.setup import Setup, find_usual_chunk
from harness.target import Target

ROUNDS = 5
ROUND_S = 0.25  # the time for which one step is repeated in a round
ENOUGH_S = 8.0  # no further round begins after this time, which includes the start of workers
FEWEST_STEPS = 3  # the steps that the simulator takes, and that a round should have
KERNEL_SAMPLES = 30_000  # the samples of each worker for which a native kernel is simulated
RATE = 1e-6  # the learning rate, at which no model diverges


@dataclass(frozen=True)
class _Timing:
    """The seconds of a step on one clock. A native kernel has no separate time for reading its samples."""

    loading_s: float
    computing_s: float
    disturbed_frac: float = 0.0

    @property
    def step_s(self) -> float:
        return self.loading_s + self.computing_s


def time_steps(setups: Sequence[Setup], update: Callable[[int], None]) -> list[OwnStep]:
    """Time the step of each run, and pass the number of finished rounds to `update`.

    Raises:
        TwinclockError: if a step fails on one of the clocks.
    """
    timers = [*map(_make_timer, setups)]
    prices = [*map(_price_step, timers)]
    rounds: list[list[_Timing]] = []
    begin_s = time.monotonic()
    while len(rounds) < ROUNDS and (not rounds or time.monotonic() < begin_s + ENOUGH_S):
        rounds.append([_time_step(timer, price.step_s) for timer, price in zip(timers, prices, strict=True)])
        update(len(rounds))
    found = zip(setups, timers, prices, zip(*rounds, strict=True), strict=True)
    return [_fit_step(setup, timer, price, _average_rounds(real)) for setup, timer, price, real in found]


def _average_rounds(rounds: Sequence[_Timing]) -> _Timing:
    loading_s = median(each.loading_s for each in rounds)
    computing_s = median(each.computing_s for each in rounds)
    return _Timing(loading_s, computing_s, fmean(each.disturbed_frac for each in rounds))


def _fit_step(setup: Setup, timer: Setup, price: _Timing, real: _Timing) -> OwnStep:
    """Return the step with the factor and the time of loading at which the simulator needs the real time."""
    step = OwnStep(setup.work, real.step_s, 1.0, disturbed_frac=real.disturbed_frac)
    if setup.work.is_native:  # the cache misses of a kernel are predicted, and have no factor

        def predict(factor: float) -> float:
            hardware = replace(step, factor=factor).scale_hardware(timer.hardware)
            return _price_step(replace(timer, hardware=hardware)).step_s

        return replace(step, factor=solve_factor(predict, real.step_s)[0])
    loading_s = real.loading_s * price.computing_s / real.computing_s - price.loading_s
    loading_s = max(loading_s, -timer.hardware.known_settings.compute.batch_overhead_s)
    return replace(step, factor=real.step_s / (price.step_s + loading_s), loading_s=loading_s)


def _make_timer(setup: Setup) -> Setup:
    """Return the setup in which each core takes the steps of a run by itself, with the prices alone."""
    own = setup.algorithm
    known = own.known_settings
    work = setup.work
    timer: SGD = KernelTimer(RATE, 1, accumulate=1, optimizer=PlainSGD(0.0), schedule=CONSTANT)
    if not work.is_native:
        passes = known.accumulate * known.micro_batches
        optimizer = known.optimizer or PlainSGD(0.0)
        timer = StepTimer(RATE, work.batch_size, accumulate=passes, optimizer=optimizer, schedule=CONSTANT)
        if isinstance(own, GradientAlgorithm):
            timer = replace(timer, max_grad_norm=own.max_grad_norm, autocast=own.autocast)
    budget = Budget(MOST_SAMPLES / setup.problem.num_samples, 1)
    settings = replace(keep_one_worker(setup).settings, budget=budget, target=Target(None), evaluate_on="main")
    hardware = replace(setup.hardware.even(), num_workers=work.cores)
    data = setup.data.at_hand()
    return replace(setup, algorithm=timer, hardware=hardware, data=data, settings=settings, scaling=Scaling())


def _price_step(timer: Setup) -> _Timing:
    """Return the virtual seconds of a step."""
    steps = KERNEL_SAMPLES if isinstance(timer.algorithm, KernelTimer) else FEWEST_STEPS
    return _execute_timer(timer, timer.hardware, steps * timer.step_samples)


def _time_step(timer: Setup, priced_s: float) -> _Timing:
    """Return the real seconds of a step in one round."""
    assert isinstance(timer.hardware, Simulated)
    memory = timer.hardware.memory
    machine = twins.real(timer.num_workers, "auto")
    machine = machine if memory is None else replace(machine, pin_policy=memory.pin_policy)
    return _execute_timer(timer, machine, MOST_SAMPLES, Ending(max(ROUND_S, FEWEST_STEPS * priced_s)))


def _execute_timer(timer: Setup, machine: Hardware, samples: int, ending: Ending | None = None) -> _Timing:
    chunk = find_usual_chunk(timer.problem.num_samples, timer.num_workers)
    program = replace(make_program(timer), budget_samples=samples, milestones=[samples], ending=ending, chunk=chunk)
    execution = machine.execute(program, lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return _read_timing(execution)


def _read_timing(execution: Execution) -> _Timing:
    metrics = execution.metrics
    disturbed_frac = metrics.get("perf/disturbed_frac", 0.0)
    if f"{COMPUTING}_mean" in metrics:
        return _Timing(metrics[f"{LOADING}_mean"], metrics[f"{COMPUTING}_mean"], disturbed_frac)
    busy_s = sum(worker.finish_s - worker.idle_s for worker in execution.workers)
    return _Timing(0.0, busy_s / max(each.samples for each in execution.observations), disturbed_frac)
