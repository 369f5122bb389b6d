"""Runs the trials of a run's searches, and none of them twice. They count samples, and have a seed of their own.

Trials run in one fixed simulation, whatever hardware the run has. So a rate does not depend on the machine or the
network, and no process has to start for a trial. The run's own hardware takes over for timings, if the simulation
refuses the run, if the model is large, or if the run has a GPU and the model is slow or fails without it.

The results go into a journal in `runs/searches/`, one for each problem. There further seeds, rows and commands find
them, as long as `kept.py` says that they hold.
"""

import json
import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, replace
from functools import cache, cached_property
from pathlib import Path

from omegaconf import DictConfig, OmegaConf

from harness.budget import Budget
from harness.calibration import twins
from harness.calibration.in_use import is_twin
from harness.core.checkpoints.attempt import Checkpointing
from harness.core.checkpoints.faults import Faults
from harness.environment.claims import claim
from harness.environment.hidden import scrubbed
from harness.environment.json_lines import append_line, read_lines
from harness.environment.whole_files import explain_unwritable
from harness.environment.working_directory import project_folder
from harness.errors import UserError
from harness.problems.dry_runs import get_dry_run_results
from harness.records import stored_calibration
from harness.records.canonical import digest, to_json
from harness.records.manifest import host
from harness.runner.baselines.origin import run_key
from harness.runner.check import check_setup
from harness.runner.checks.budget import why_length_matters
from harness.runner.identity import describe_problem
from harness.runner.rates import price
from harness.runner.rates.kept import SearchInputs
from harness.runner.rates.questions import count_budget_epochs, runs_kernel
from harness.runner.rates.running import apply_settings, run_trial, time_host
from harness.runner.scaling import Measurements, Scaling
from harness.runner.setup import Setup
from harness.settings.build import build
from harness.settings.folders import CONF
from harness.settings.options import with_parts
from harness.target import Target
from harness.terminal.progress import Progress
from harness.tuning.trials import EPOCHS, Result, Search, Trial, build_from, driven

# A simulation is an option of `hardware` with one of `hardware/compute`. Fixed costs are the quickest to simulate, but
# a split model needs the cost of each operator. So does a shared model, whose gradients would otherwise never be stale.
CLUSTER = ("sim_ethernet", "fixed")
DETAILED_CLUSTER = ("sim_ethernet", "cascade_lake_core")
SHARED_MEMORY = ("sim_cpu", "cascade_lake_core")
FOLDER = "searches"
JOURNAL = "trials.jsonl"
LEAST_LEFT = 0.2  # however many trials are kept, the others are expected to take this fraction of a whole search


class NoMachine(Exception):
    """Ends a search whose trials no machine can run."""


def load_own_data(setup: Setup) -> Setup:
    """Return a setup for a search. If reading a sample may change the dataset, the search loads one of its own."""
    problem = setup.problem
    if not problem.may_augment:
        return setup
    dry_runs = {"_dry_runs": dict(get_dry_run_results(problem))}  # the search must not do the run's dry runs for it
    return replace(setup, problem=problem.without_data().with_findings(dry_runs))


class Trials:
    """The trials of one checked run, of its baseline, and of other runs on its problem.

    Args:
        setup: a result of `load_own_data`. All other setups that the methods get have its problem too.
        trial_samples, other_samples: the estimated samples of the trials, and those of the runs that follow them.
        goal: what the line with that price calls the purpose of the trials.

    Attributes:
        inputs: what the trials read.
    """

    def __init__(
        self,
        setup: Setup,
        progress: Progress,
        trial_samples: float,
        other_samples: float = 0.0,
        goal: str = "the answer",
    ) -> None:
        self.inputs = SearchInputs(setup)
        self._progress = progress
        self._expected_samples = price.round_samples(trial_samples)
        self._other_samples = other_samples
        self._goal = goal
        self._cases: dict[Hashable, Setup] = {}
        self._machines: dict[Hashable, list[Setup]] = {}  # by case, in the order in which they are tried
        self._results: dict[str, Result] = {}  # by the keys of their trials
        self._asked: set[str] = set()  # the keys of the trials that this run has needed so far
        self._trained_samples = 0
        self._phase = ExitStack()  # has the progress bar, from the first trial that the journal lacks
        self._update: Callable[[int], None] | None = None
        self._setup = setup

    @cached_property
    def _journal(self) -> Path | None:
        """The file of the journal, whose folder is made at the first trial; None if the run writes no files."""
        if not self._setup.tracking.writes_files:
            return None
        name = digest([describe_problem(self._setup), str(project_folder())])
        folder = Path(self._setup.settings.runs_dir, FOLDER, name)
        self.inputs.open_folder(folder)
        return folder / JOURNAL

    @contextmanager
    def show_progress(self) -> Iterator[None]:
        """Show one progress bar for all trials in this block, if any has to run."""
        try:
            with self._phase:
                yield
        except KeyboardInterrupt as interrupt:
            if self._update is not None and self._journal is not None:
                interrupt.args = ("during the trials: the same command goes on after the finished ones",)
            raise
        finally:  # the finished trials of an interrupted search are kept too
            if self._update is not None and self._journal is not None:
                self.inputs.add_files(self._journal.parent)

    def add_case(self, setup: Setup) -> str:
        """Return the case of the trials that count the epochs of a setup. Equal trainings have equal cases."""
        setup = _drop_events(setup)
        machine = setup if runs_kernel(setup) else move_to_simulation(setup, CLUSTER)
        case = _identify_training(machine)
        self._cases.setdefault(case, setup)
        return case

    def add_timed_case(self, baseline: Setup) -> str:
        """Return the case of a baseline's timings. A twin has those of its real run, so that both take one batch."""
        setup = _drop_events(baseline)
        if is_twin(setup.calibration) and not stored_calibration.is_named():
            setup = replace(setup, hardware=twins.real(1, "auto"), scaling=Scaling(), calibration={})
        if setup.hardware.kind == "real" and not setup.hardware.has_gpus:
            case = digest([self.add_case(setup), host()])
        else:
            case = digest(["timed", _identify_training(setup)])
        self._machines.setdefault(case, [setup])
        return case

    def run[Found](self, search: Search[Found], target: Target) -> Found:
        """Return what a search finds, whose races go to a target.

        Raises:
            NoMachine: under a launcher, if the trials cannot be simulated.
        """
        return driven(search, lambda trials: [self._find_result(trial, target) for trial in trials])

    def _find_result(self, trial: Trial, target: Target) -> Result:
        """Return the result of a trial from the journal, or else run it and add it. A crash is not kept."""
        goal = {"race": [target.metric, target.rises, target.level], "curve": [target.rises], "timing": []}[trial.kind]
        key = digest([repr(trial), goal])
        self._asked.add(key)
        if key in self._results:
            return self._results[key]
        journal = self._journal
        with claim(key):  # a lock, since another job may be running this trial now
            if journal is not None:
                self._results |= read_lines(journal, _parse_line).entries
            if key not in self._results:
                result = self._results[key] = self._run_on_machine(trial, target)
                if journal is not None and not result.has_crashed:
                    with explain_unwritable(journal):
                        append_line(journal, to_json({"key": key, **asdict(trial), **asdict(result)}))
        return self._results[key]

    def _run_on_machine(self, trial: Trial, target: Target) -> Result:
        """Run a trial on the first machine of its case. After a crash, the next one takes over, if there is one."""
        if trial.case not in self._machines:
            self._machines[trial.case] = _list_machines(self._cases[trial.case])
        machines = self._machines[trial.case]
        if not machines:
            raise NoMachine("torchrun and Slurm cannot run trials, and this model cannot have them simulated")
        if self._update is None:
            self._begin(machines[0])
        result = _try_trial(machines[0], trial, target, self._show_samples)
        self._trained_samples += result.samples
        if result.has_crashed and len(machines) > 1:
            del machines[0]
            return self._run_on_machine(trial, target)
        return result

    def _begin(self, machine: Setup) -> None:
        """Say what the answer will take, and begin the progress bar."""
        kept_samples = sum(self._results[key].samples for key in self._asked if key in self._results)
        left_samples = max(LEAST_LEFT * self._expected_samples, self._expected_samples - kept_samples)
        self._expected_samples = price.round_samples(left_samples)
        line = price.describe_price(self._goal, self._expected_samples, self._other_samples, time_host(machine))
        self._progress.announce(f"note: {line}")
        phase = self._progress.phase("trials", self._expected_samples, of="expected samples", rate="")
        self._update = self._phase.enter_context(phase)
        self._update(0)

    def _show_samples(self, samples: int) -> None:
        samples += self._trained_samples
        if samples >= self._expected_samples:
            self._expected_samples = price.round_samples(1.5 * samples)
            self._progress.expect(self._expected_samples)
        assert self._update is not None
        self._update(samples)


def _parse_line(line: bytes) -> tuple[str, Result]:
    entry = json.loads(line)
    return entry["key"], build_from(Result, entry)


def _identify_training(setup: Setup) -> str:
    """Return a key of a setup without what its trials set: the rate, the seed, the target, and mostly the budget."""
    budget = Budget(setup.epochs if why_length_matters(setup) else 1.0, observations=1)
    settings = replace(setup.settings, seed=0, budget=budget, target=Target(None))
    return run_key(replace(setup, algorithm=replace(setup.algorithm, learning_rate=1.0), settings=settings))


def _try_trial(machine: Setup, trial: Trial, target: Target, watch: Callable[[int], None]) -> Result:
    """Run one trial. An error in the user's code is in its result, and the run itself then reports it."""
    epochs = dict(trial.settings).get(EPOCHS, machine.epochs)
    if not why_length_matters(machine):  # then only `stop_epochs` ends the trial
        epochs = 2 * trial.stop_epochs or 1.0
    settings = replace(machine.settings, budget=Budget(epochs, 1), target=replace(target, resolution=0.1))
    try:
        setup = apply_settings(replace(machine, settings=settings), trial.settings)
    except UserError as error:
        return Result(error=scrubbed(str(error)), is_refused=True)
    try:
        return run_trial(setup, trial, watch)
    except Exception as error:
        return Result(error=scrubbed(str(error)), is_refused=True, has_crashed=True)


def _list_machines(setup: Setup) -> list[Setup]:
    """Return the setup on each machine that may run its trials."""
    if setup.hardware.joins_world:  # a launcher's ranks run only one program
        return [] if setup.problem.is_large else _check_simulation(setup)
    uses_gpu = price.uses_gpu(setup)
    needs_gpu = uses_gpu and price.count_budget_flops(setup, count_budget_epochs(setup)) > price.GPU_FLOPS
    machines = [] if setup.problem.is_large or needs_gpu or runs_kernel(setup) else _check_simulation(setup)
    return [*machines, setup] if uses_gpu or not machines else machines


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
