"""Times steps on this machine's cores and on its twin, and finds the factors that make both times equal.

A step's *price* is the time that the simulator charges for it without a factor. A *timer* is a setup that only repeats
one run's step, without communication (`make_timer`).

A machine's speed changes within seconds. So the steps of a run and of its baselines take turns in short slices
(`step_slices.py`), in a few rounds with new workers. Steps that cannot share workers follow each other in a round.
If `rounds.py` doubts the result, all rounds are repeated.

Steps cannot share workers if only one of them is a native kernel, or with loaders, streams, large models, data policies
that move rows, or losses that communicate. The speedup is then less certain.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, replace
from itertools import count

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.sgd import SGD
from hardware.base import Execution, Hardware
from hardware.simulated.machine import Simulated
from harness.budget import MOST_SAMPLES, Budget
from harness.calibration import twins
from harness.calibration.step_slices import WORKER_STEP, SliceTimer, Turn
from harness.calibration.step_timer import COMPUTING, LOADING, KernelTimer, StepTimer
from harness.core.program.program import Ending, Program
from harness.inspection.losses.communication import communicates
from harness.problems.dry_runs import dry_run_model
from harness.records.canonical import digest
from harness.records.own_steps import OwnStep
from harness.records.step_history import add_step_times, read_step_times
from harness.runner.baselines.setups import keep_one_worker
from harness.runner.building.measured_step import solve_factor
from harness.runner.defaults.baseline import CONSTANT
from harness.runner.program.making import make_program
from harness.runner.program.sparse_tables import find_sparse_tables
from harness.runner.scaling import Scaling
from harness.runner.setup import Setup, find_usual_chunk
from harness.runner.twin.rounds import Measurement, StepTime, StepTimes, judge_measurements
from harness.target import Target
from harness.terminal.caveats import DISTURBED

MOST_MEASUREMENTS = 3  # a doubt that this many measurements do not settle goes into the summary
ROUNDS = 5  # of one measurement
ROUND_S = 0.25  # the time for which one step is repeated in a round
ENOUGH_S = 8.0  # a measurement begins no further round after this time, which includes the start of workers
FEWEST_STEPS = 3  # the steps that the simulator takes
KERNEL_SAMPLES = 30_000  # the samples of each worker for which a native kernel is simulated
RATE = 1e-6  # the learning rate, at which no model diverges


def time_steps(setups: Sequence[Setup], update: Callable[[int], None]) -> list[OwnStep]:
    """Time the step of each run, and pass the number of finished rounds to `update`.

    The caller holds the calibration's lock.

    Raises:
        TwinclockError: if a step fails on one of the clocks.
    """
    timers = list(map(make_timer, setups))
    prices = list(map(_price_step, timers))
    keys = list(map(_identify_step, setups, prices, strict=True))
    history = read_step_times()
    verdict = _measure_until_settled(timers, [history.get(key, []) for key in keys], update)
    steps = []
    for setup, timer, price, timing in zip(setups, timers, prices, verdict.timings, strict=True):
        steps.append(replace(_fit_step(setup, timer, price, timing), doubt=verdict.doubt))
    if verdict.is_steady and all(step.disturbed_frac < DISTURBED for step in steps):
        add_step_times({key: step.step_s for key, step in zip(keys, steps, strict=True)})
    return steps


def _identify_step(setup: Setup, price: StepTime) -> str:
    """Return the key under which a step's times are stored. The price in it separates models whose code differs."""
    assert isinstance(setup.hardware, Simulated)
    pin_policy = None if setup.hardware.memory is None else setup.hardware.memory.pin_policy
    return digest([asdict(setup.work), pin_policy, f"{price.step_s:.2g}"])


def _measure_until_settled(
    timers: Sequence[Setup], earlier_s: Sequence[Sequence[float]], update: Callable[[int], None]
) -> StepTimes:
    """Measure the steps once, and again as long as there is a doubt, up to `MOST_MEASUREMENTS` times."""
    groups = _group_timers(timers)
    finished_rounds = count(1)  # counts over all measurements, whereas `_measure_rounds` starts at 1 in each
    measurements = []
    while True:
        measurements.append(_measure_rounds(timers, groups, lambda _: update(next(finished_rounds))))
        verdict = judge_measurements(measurements, earlier_s)
        if not verdict.doubt or len(measurements) == MOST_MEASUREMENTS:
            return verdict


def _measure_rounds(
    timers: Sequence[Setup], groups: Sequence[Sequence[int]], update: Callable[[int], None]
) -> Measurement:
    """Time every step in each of up to `ROUNDS` rounds. After `ENOUGH_S` no further round begins.

    Args:
        groups: the indices of the timers that share workers, and take turns in slices.
        update: gets the number of finished rounds.
    """
    rounds: list[list[StepTime]] = []
    begin_s = time.monotonic()
    while len(rounds) < ROUNDS and (not rounds or time.monotonic() < begin_s + ENOUGH_S):
        timings: dict[int, StepTime] = {}
        for group in groups:
            timings.update(zip(group, _time_slices([timers[index] for index in group]), strict=True))
        rounds.append([timings[index] for index in range(len(timers))])
        update(len(rounds))
    return rounds


def _group_timers(timers: Sequence[Setup]) -> list[list[int]]:
    """Return the indices of the timers, in groups that can take turns on the same workers."""
    if not _can_share_workers(timers[-1]):
        return [[index] for index in range(len(timers))]
    groups: dict[tuple, list[int]] = {}
    for index, timer in enumerate(timers):
        kind = type(timer.algorithm), timer.work.problem, find_sparse_tables(timer)
        groups.setdefault(kind, []).append(index)
    return list(groups.values())


def _can_share_workers(timer: Setup) -> bool:
    """Return whether one worker can hold several models, and take steps while the others sleep.

    That fails if the model is large, if loader processes would read ahead during other steps' slices, if the data is a
    stream, which has only one position, or if the workers must act together to move rows or to compute the loss.
    """
    problem = timer.problem
    if problem.is_large or timer.settings.loader.num_workers or problem.training_stream or timer.data.moves_rows:
        return False
    if not problem.runs_user_code:
        return True
    batch = problem._pick_first(2)
    with dry_run_model(problem, needs_values=True) as model:
        return not communicates(lambda: problem.loss(model, batch))


def _fit_step(setup: Setup, timer: Setup, price: StepTime, real: StepTime) -> OwnStep:
    """Return the step with the factor and the extra loading time that make its price equal its real time."""
    step = OwnStep(setup.work, real.step_s, factor=1.0, disturbed_frac=real.disturbed_frac)
    if setup.work.is_native:  # the factor does not scale a kernel's cache misses, so it cannot be found by division

        def predict(factor: float) -> float:
            hardware = replace(step, factor=factor).scale_hardware(timer.hardware)
            return _price_step(replace(timer, hardware=hardware)).step_s

        kernel_factor, _ = solve_factor(predict, real.step_s)
        return replace(step, factor=kernel_factor)
    # Add loading time until loading and computing have their real ratio. One factor then scales both.
    # The simulator adds that time to its overhead per batch, so a negative one can at most cancel that overhead.
    loading_s = real.loading_s * price.computing_s / real.computing_s - price.loading_s
    loading_s = max(loading_s, -timer.hardware.known_settings.compute.batch_overhead_s)
    return replace(step, factor=real.step_s / (price.step_s + loading_s), loading_s=loading_s)


def make_timer(setup: Setup) -> Setup:
    """Return a setup in which each core repeats a run's step by itself. Simulating it gives the step's price."""
    algorithm = setup.algorithm
    algorithm_settings = algorithm.known_settings
    work = setup.work
    plain_sgd = PlainSGD(weight_decay=0.0)
    timer: SGD = KernelTimer(RATE, batch_size=1, accumulate=1, optimizer=plain_sgd, schedule=CONSTANT)
    if not work.is_native:
        passes = algorithm_settings.accumulate * algorithm_settings.micro_batches
        optimizer = algorithm_settings.optimizer or plain_sgd
        timer = StepTimer(RATE, work.batch_size, accumulate=passes, optimizer=optimizer, schedule=CONSTANT)
        if isinstance(algorithm, GradientAlgorithm):
            timer = replace(timer, max_grad_norm=algorithm.max_grad_norm, autocast=algorithm.autocast)
    budget = Budget(epochs=MOST_SAMPLES / setup.problem.num_samples, observations=1)  # practically unlimited
    settings = replace(keep_one_worker(setup).settings, budget=budget, target=Target(loss=None), evaluate_on="main")
    hardware = replace(setup.hardware.even(), num_workers=work.cores)  # without stragglers and jitter
    data = setup.data.at_hand()  # without data servers
    return replace(setup, algorithm=timer, hardware=hardware, data=data, settings=settings, scaling=Scaling())


def _price_step(timer: Setup) -> StepTime:
    """Return the virtual seconds of a step."""
    steps = KERNEL_SAMPLES if isinstance(timer.algorithm, KernelTimer) else FEWEST_STEPS
    execution = _execute_program(_make_timer_program(timer, steps * timer.step_samples), timer.hardware)
    if isinstance(timer.algorithm, StepTimer):
        return StepTime(execution.metrics[f"{LOADING}_mean"], execution.metrics[f"{COMPUTING}_mean"])
    busy_s = sum(worker.finish_s - worker.idle_s for worker in execution.workers)
    return StepTime(0.0, busy_s / max(observation.samples for observation in execution.observations))


def _time_slices(timers: Sequence[Setup]) -> list[StepTime]:
    """Return the real seconds of some steps in one round, in which they take turns on the same workers."""
    turns = []
    for timer in timers:
        assert isinstance(timer.algorithm, StepTimer | KernelTimer)
        turns.append(Turn(timer.algorithm, timer.num_workers))
    widest = max(timers, key=lambda timer: timer.num_workers)  # one run with the most workers serves all timers
    assert isinstance(widest.hardware, Simulated)
    memory = widest.hardware.memory
    machine = twins.real(widest.num_workers, "auto")
    machine = machine if memory is None else replace(machine, pin_policy=memory.pin_policy)
    batch_size = widest.algorithm.batch_size
    slices = SliceTimer(
        RATE, batch_size, accumulate=1, optimizer=PlainSGD(0.0), schedule=CONSTANT, turns=turns, turn_s=ROUND_S
    )
    # `Ending` declares that the run may stop early, so the order of samples is not drawn for the whole huge budget.
    program = replace(_make_timer_program(widest, MOST_SAMPLES), algorithm=slices, ending=Ending())
    metrics = _execute_program(program, machine).metrics
    disturbed_frac = metrics.get("perf/disturbed_frac", 0.0)
    equal_cores = _count_equal_cores()
    timings = []
    for index, turn in enumerate(turns):
        timing = StepTime(metrics[f"{LOADING}/{index}_mean"], metrics[f"{COMPUTING}/{index}_mean"], disturbed_frac)
        if turn.cores <= equal_cores:
            workers_s = tuple(metrics[f"{WORKER_STEP}/{index}/{rank}_mean"] for rank in range(turn.cores))
            timing = replace(timing, workers_s=workers_s)
        timings.append(timing)
    return timings


def _count_equal_cores() -> int:
    """Return the number of workers that get a fast core each. More workers differ in speed even on a quiet machine."""
    return twins.option("hardware/cpu").workers_offered


def _make_timer_program(timer: Setup, samples: int) -> Program:
    chunk = find_usual_chunk(timer.problem.num_samples, timer.num_workers)
    return replace(make_program(timer), budget_samples=samples, milestones=[samples], ending=None, chunk=chunk)


def _execute_program(program: Program, machine: Hardware) -> Execution:
    execution = machine.execute(program, lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution
