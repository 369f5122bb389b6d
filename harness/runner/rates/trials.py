"""Runs the trials of a run's searches. They count samples and not seconds, and have a seed of their own.

Trials run in one fixed simulation, whatever hardware the run has. So a run gets the same rate on every machine and
network, and no process has to start for a trial. The run's own hardware takes over if the simulation refuses the run,
if the model is large, or if the run has a GPU and the model is slow or fails without it.
"""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, cached_property, partial

from omegaconf import DictConfig, OmegaConf
from torch.utils.flop_counter import FlopCounterMode

from hardware.simulated.machine import Simulated
from harness.budget import Budget
from harness.core.checkpoints.attempt import Checkpointing
from harness.core.checkpoints.faults import Faults
from harness.environment.hidden import scrubbed
from harness.errors import UserError, guard_optional_check
from harness.problems.dry_runs import dry_run_model, first_samples
from harness.runner.baselines.size import FEW_OBSERVATIONS, PaceWatcher, TooLong
from harness.runner.baselines.trials import run_and_score, try_setup
from harness.runner.check import check_setup
from harness.runner.checks.budget import why_length_matters
from harness.runner.defaults.batch import count_global_batch
from harness.runner.scaling import Measurements, Scaling
from harness.runner.setup import Setup
from harness.settings.build import build
from harness.settings.folders import CONF
from harness.settings.options import with_parts
from harness.terminal.progress import Progress
from harness.tuning.rehearsal import REHEARSAL
from harness.tuning.trials import RATE, Result, Search, Trial, driven

# A simulation is an option of `hardware` with one of `hardware/compute`. Fixed costs are the quickest to simulate, but
# a split model needs the cost of each operator. So does a shared model, whose gradients would otherwise never be stale.
CLUSTER = ("sim_ethernet", "fixed")
DETAILED_CLUSTER = ("sim_ethernet", "cascade_lake_core")
SHARED_MEMORY = ("sim_cpu", "cascade_lake_core")
RESOLUTION = 0.1  # the `target.resolution` of trials
MOST_CPU_FLOPS = 2e10  # of one worker's step, which then takes a core about half a second


class NoTrials(Exception):
    """Ends a search whose trials are too slow on every machine, or that has no machine."""


class SearchFailed(Exception):
    """Ends a search whose trials crash, or learn nothing. It has no result that could be kept."""


class Trials:
    """Runs the trials of one setup at any learning rate, and none of them twice.

    Args:
        setup: a checked run or its baseline.
        paced_epochs: a model is slow if these epochs would take longer than a whole baseline may (`size.LONG_S`).
    """

    def __init__(self, setup: Setup, paced_epochs: float, progress: Progress) -> None:
        self.setup = setup
        self._paced_samples = paced_epochs * setup.problem.num_samples
        self._progress = progress
        self._results: dict[tuple[int, Trial, float | None], Result] = {}  # by machine, trial and target

    def run[Found](self, begin: Callable[[], Search[Found]], label: str, level: float | None = None) -> Found:
        """Return what a search finds on the first machine that is fast enough. `level` is the target of its trials.

        Raises:
            NoTrials: if the model is large or slow.
            SearchFailed: if the trials fail on the last machine.
        """
        for number in range(0 if self.setup.problem.is_large else len(self._machines)):
            try:
                return self._drive(begin(), label, number, level, is_paced=True)
            except TooLong:
                continue
            except SearchFailed:
                if number + 1 == len(self._machines):
                    raise
        raise NoTrials

    def run_briefly[Found](self, search: Search[Found], label: str) -> Found:
        """Return what a search of a few short trials without a target finds, on the GPU if the run has one.

        Raises:
            NoTrials: if no machine can run them.
            SearchFailed: if they fail.
        """
        if not self._machines:
            raise NoTrials
        return self._drive(search, label, len(self._machines) - 1, level=None, is_paced=False)

    @cached_property
    def _machines(self) -> list[Setup]:
        """The setup on each machine that may run trials, in the order in which they are tried."""
        setup = _drop_events(self.setup)
        hardware = setup.hardware
        uses_gpu = hardware.values_on == "cuda" if isinstance(hardware, Simulated) else hardware.has_gpus
        needs_own = setup.problem.is_large or (uses_gpu and _count_step_flops(setup) > MOST_CPU_FLOPS)
        machines = [] if needs_own else _check_simulation(setup)
        if (uses_gpu or not machines) and not hardware.joins_world:  # a launcher's ranks run only one program
            machines.append(setup)
        return machines

    def _drive[Found](
        self, search: Search[Found], label: str, number: int, level: float | None, is_paced: bool
    ) -> Found:
        """Run a search on one machine. It fails if its lowest rate crashes, since a high one may only have diverged."""
        machine = self._machines[number]
        target = replace(machine.settings.target, loss=None, value=level, resolution=RESOLUTION)
        machine = replace(machine, settings=replace(machine.settings, target=target))
        result_by_rate: dict[float, Result] = {}
        first_samples = 2 * count_global_batch(machine)  # their steps may import or compile code, so they are not paced
        trained = [0]  # the samples of each trial so far
        with self._progress.phase(label, None, of="samples in trials", rate="") as update:

            def watch(pace: PaceWatcher | None, samples: int) -> None:
                trained[-1] = samples
                update(sum(trained))
                if pace is not None and samples > first_samples:
                    pace(samples)

            def run_all(trials: Sequence[Trial]) -> list[Result]:
                results = []
                for trial in trials:
                    key = number, trial, level
                    if key not in self._results:
                        trained.append(0)
                        pace = PaceWatcher(self._paced_samples) if is_paced else None
                        self._results[key] = _run_trial(machine, trial, partial(watch, pace))
                    results.append(self._results[key])
                    result_by_rate[dict(trial.settings)[RATE]] = self._results[key]
                if len(result_by_rate) > 2 and all(result.has_crashed for result in result_by_rate.values()):
                    raise SearchFailed(results[0].error)
                return results

            try:
                outcome = driven(search, run_all)
            except UserError as error:
                raise SearchFailed("no rate has improved the initial model") from error
        lowest = result_by_rate[min(result_by_rate)]
        if lowest.has_crashed:
            raise SearchFailed(lowest.error)
        return outcome


def _run_trial(machine: Setup, trial: Trial, watch: Callable[[int], None]) -> Result:
    """Run one trial. An error in the user's code is in its result, and the run itself then reports it."""
    setup = replace(machine, algorithm=replace(machine.algorithm, learning_rate=dict(trial.settings)[RATE]))
    try:
        if trial.case == REHEARSAL:
            budget = Budget(trial.stop_epochs, FEW_OBSERVATIONS)
            return run_and_score(
                replace(setup, settings=replace(setup.settings, budget=budget, seed=trial.seed)), watch
            )
        if not why_length_matters(setup):  # then only `stop_epochs` ends the trial
            setup = replace(setup, settings=replace(setup.settings, budget=Budget(2 * trial.stop_epochs, 1)))
        return try_setup(setup, trial.seed, trial.stop_epochs, watch)
    except Exception as error:
        return Result(error=scrubbed(str(error)), is_refused=True, has_crashed=True)


def _count_step_flops(setup: Setup) -> float:
    """Return about the flops of one worker's step, from a forward pass over a few samples; 0 if that pass fails."""
    problem = setup.problem
    with guard_optional_check(), dry_run_model(problem) as model, FlopCounterMode(display=False) as counter:
        samples = first_samples(problem)
        problem.loss(model, samples)
        return 3 * counter.get_total_flops() / len(samples) * setup.algorithm.count_batch_samples(problem)
    return 0.0


def _check_simulation(setup: Setup) -> list[Setup]:
    """Return the checked setup on the quickest simulation that accepts it; [] if none does."""
    simulations = [SHARED_MEMORY] if setup.algorithm.needs_shared_memory else [CLUSTER, DETAILED_CLUSTER, SHARED_MEMORY]
    # The checks refuse a budget in epochs for a stream without a length, so they get the same budget in steps.
    in_steps = Budget(None, observations=1, steps=math.ceil(setup.allowed_samples / setup.step_samples))
    unchecked = replace(setup, settings=replace(setup.settings, budget=in_steps))
    for simulation in simulations:
        with suppress(UserError):
            checked, _ = check_setup(move_to_simulation(unchecked, simulation))
            return [replace(checked, settings=replace(checked.settings, budget=setup.settings.budget))]
    return []


def move_to_simulation(setup: Setup, simulation: tuple[str, str]) -> Setup:
    """Return a setup that trains the same on a simulation, without anything that belongs to its own machine."""
    node = _read_simulation(simulation).copy()
    node.num_workers = setup.num_workers
    if node.memory is not None:
        node.memory.cores_per_socket = setup.num_workers + setup.num_servers
    setup = _drop_events(setup)
    loader = replace(setup.settings.loader, num_workers=0)
    settings = replace(setup.settings, loader=loader, measured=Measurements(), evaluate_on="auto")
    choices = {group: option for group, option in setup.choices.items() if group != "timed_as"}
    choices["hardware"] = simulation[0]
    setup = replace(setup, hardware=build(node, "hardware"), settings=settings, choices=choices)
    return replace(setup, timed_as=None, scaling=Scaling(), calibration={}, has_default_workers=False)


@cache
def _read_simulation(simulation: tuple[str, str]) -> DictConfig:
    option, compute = simulation
    root = OmegaConf.create({"hardware": with_parts(CONF / "hardware" / f"{option}.yaml", "hardware")})
    root.hardware.compute = with_parts(CONF / "hardware" / "compute" / f"{compute}.yaml", "hardware/compute")
    return root.hardware


def _drop_events(setup: Setup) -> Setup:
    """Return a setup without checkpoints, faults, a replay, baselines and saved weights."""
    settings = replace(setup.settings, checkpoint=Checkpointing(), faults=Faults(), replay=None, baseline="none")
    settings = replace(settings, weights=replace(settings.weights, save=False), evaluate_replicas=False)
    return replace(setup, settings=settings)
