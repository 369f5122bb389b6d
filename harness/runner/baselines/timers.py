"""Makes the programs that only time a run's step, for the slices of a real run and for those of a twin."""

from dataclasses import replace

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.sgd import SGD
from harness.budget import MOST_SAMPLES, Budget
from harness.calibration.step_timer import KernelTimer, StepTimer
from harness.core.program.program import Ending, Program
from harness.runner.baselines.setups import CONSTANT, keep_one_worker
from harness.runner.program.making import make_program
from harness.runner.scaling import Scaling
from harness.runner.setup import Setup, find_usual_chunk
from harness.target import Target

RATE = 1e-6  # the learning rate, at which no model diverges


def make_timer(setup: Setup) -> Setup:
    """Return the setup in which each core takes the steps of a run by itself, without a twin's factors."""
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


def make_timer_program(timer: Setup, samples: int) -> Program:
    """Return the program of a timer for this many samples."""
    chunk = find_usual_chunk(timer.problem.num_samples, timer.num_workers)
    return replace(make_program(timer), budget_samples=samples, milestones=[samples], ending=None, chunk=chunk)


def make_endless_program(timer: Setup) -> Program:
    """Return the program of a timer that decides by itself when it ends."""
    # With an ending, the order of samples is drawn only as far as it is needed.
    return replace(make_timer_program(timer, MOST_SAMPLES), ending=Ending())
