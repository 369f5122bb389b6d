"""Gives a twin, a simulation of this machine, the real times of its run's own step and of its baselines' steps.

The steps are timed without communication, and never in the run that is predicted. A resumed or replayed run takes them
from its record, and a named calibration times none. The jobs of a sweep or a tuning time each step once.
If its jobs run side by side, a sweep does that before they begin (`harness/commands/sweeps/twin_steps.py`).
A step is identified by its `work`: the problem, the batch size, the number of cores and the optimizer's settings.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from harness.calibration.in_use import is_twin
from harness.environment.hidden import scrubbed
from harness.errors import TwinclockError, UserError
from harness.records import own_steps, stored_calibration
from harness.records.own_steps import OwnStep, add_shared_steps, are_steps_shared, read_shared_steps
from harness.runner.baselines.setups import FOUND, keep_one_worker, make_baseline
from harness.runner.setup import Setup
from harness.terminal.progress import Progress
lazy from harness.calibration.storing import lock_calibration  # only twins need these
lazy from harness.runner.twin.timing import time_steps


def add_own_steps(setup: Setup, progress: Progress) -> Setup:
    """Return the setup with the real times of the steps that it needs. If timing fails, it has a warning instead."""
    if not _needs_steps(setup):
        return setup
    needed_setups = {needed.work: needed for needed in _list_setups(setup)}
    recorded_steps = own_steps.read_recorded_steps(Path(setup.settings.replay)) if setup.settings.replay else ()
    steps = [step for step in recorded_steps if step.work in needed_setups]
    if not any(step.work == setup.work for step in steps):  # no record has the run's own step, so it must be timed
        if stored_calibration.is_named():
            return setup
        try:
            timed = _time_new_steps(list(needed_setups.values()), progress)
            steps = [step for step in timed if step.work in needed_setups]
        except TwinclockError as error:
            warning = f"the twin could not time its own step, so its computing has only the operators' prices: {error}"
            return replace(setup, scaling=replace(setup.scaling, steps=(), warning=scrubbed(warning)))
    return replace(setup, scaling=replace(setup.scaling, steps=tuple(steps)))


def recall_own_steps(setup: Setup) -> Setup:
    """Return a trial's setup with the steps that its tuning has timed. Trials run side by side, and so time none."""
    if not _needs_steps(setup):
        return setup
    steps = tuple(step for step in read_shared_steps() if step.work.problem == setup.work.problem)
    return replace(setup, scaling=replace(setup.scaling, steps=steps))


def _needs_steps(setup: Setup) -> bool:
    """Return whether a run really trains on a twin, and neither `timed_as` nor `measured` gives its step's time."""
    is_benchmark = setup.algorithm.compared_with == "nothing"  # it only measures communication
    trains = not is_benchmark and not setup.problem.is_fake
    return is_twin(setup.calibration) and trains and setup.timed_as is None and not setup.settings.measured.has_step


def _list_setups(setup: Setup) -> list[Setup]:
    """Return the setups whose steps a run needs: a reference if it is one of several jobs, its baselines, and itself.

    The reference is the sequential step at the problem's own batch size, which jobs with other batch sizes have too.
    """
    sequential = make_baseline(setup)
    harness_runs_baselines = setup.settings.baseline in (*FOUND, "tuned")
    baselines = [sequential, keep_one_worker(setup)] if harness_runs_baselines else []
    if not are_steps_shared():
        return [*baselines, setup]
    batch_size = 1 if sequential.work.is_native else min(setup.problem.minibatch_size, setup.problem.num_samples)
    reference = replace(sequential, algorithm=replace(sequential.algorithm, batch_size=batch_size))
    return [reference, *baselines, setup]


def _time_new_steps(setups: Sequence[Setup], progress: Progress) -> list[OwnStep]:
    """Return the steps that the jobs of this command have timed, after timing those of `setups` that are new.

    The machine's speed may have changed since an earlier job. So new steps are timed in turns with a known step, the
    reference, and are rescaled to the speed that the machine had when the reference was first timed.

    Raises:
        TwinclockError: if a step fails, or its model is too large to be held by every core.
    """
    if any(setup.algorithm.splits_model and setup.problem.is_large for setup in setups):
        raise UserError("each core would hold the whole of a large model")
    shared = read_shared_steps()  # checked before locking, so that a job with nothing to time never waits
    if {setup.work for setup in setups} <= {step.work for step in shared}:
        return list(shared)
    with lock_calibration(progress):
        known_steps = {step.work: step for step in read_shared_steps()}
        new_setups = [setup for setup in setups if setup.work not in known_steps]
        if not new_setups:
            return list(known_steps.values())
        reference = [setup for setup in setups if setup.work in known_steps][:1]  # empty if no step is known yet
        with progress.phase("timing the run's own step on real cores", None, of="rounds", rate="") as update:
            timed = time_steps([*reference, *new_setups], update)
        scale = 1.0
        if reference:
            reference_now, *timed = timed
            scale = known_steps[reference_now.work].step_s / reference_now.step_s
        steps = [replace(step, step_s=scale * step.step_s, factor=scale * step.factor) for step in timed]
        add_shared_steps(steps)
    return [*known_steps.values(), *steps]
