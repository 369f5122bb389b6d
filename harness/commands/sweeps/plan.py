"""Plans the jobs of a sweep: one per combination of values, each checked with its own options."""

import itertools
import math
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from hydra.core.config_loader import ConfigLoader
from hydra.core.override_parser.overrides_parser import OverridesParser
from hydra.core.override_parser.types import Override
from omegaconf import DictConfig, OmegaConf, open_dict
from rich.console import Console

from hardware.real.world.world import assume_world
from harness.commands.sweeps import journal
from harness.commands.sweeps.fitting import Fitted, explain_omissions, fit_settings
from harness.commands.sweeps.launchers import plan_launchers_world
from harness.commands.sweeps.log import terminal
from harness.commands.sweeps.matching import Matcher, Settings, read_settings
from harness.commands.sweeps.needs import Needs, check_named_calibration, find_needs, measures_cores, must_run_alone
from harness.commands.sweeps.saved import ONLY_LIKE, SavedJob, SavedSweep
from harness.commands.sweeps.shared_training import Training, identify_training
from harness.commands.sweeps.siblings import Siblings, drop_seed
from harness.commands.sweeps.typed_values import read_values
from harness.commands.unneeded_devices import needs_devices
from harness.environment.sizes import JOBS
from harness.errors import UserError, require
from harness.problems.users.custom.supervised import Supervised
from harness.runner.build import build_setup
from harness.runner.building.folder_name import name_folder_
from harness.runner.defaults.batch import find_num_workers
from harness.runner.rates.in_sweeps import describe_start
from harness.runner.settings import WORKERS
from harness.settings.default_problem import LAYERED_PROBLEM, USUAL_PROBLEM, list_default_problems
from harness.settings.invocation import Invocation, make_current, restored
from harness.settings.mistakes import MISTAKES
from harness.settings.outside_hydra import GROUPS
from harness.settings.varied import expand_values, folder_name, label, num_values, parsed, settings_of
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress


@dataclass(frozen=True)
class SweepJob:
    """One job of a sweep.

    Args:
        folder: the name of its folder in the sweep's.
        label: the values of the swept settings, as typed.
        refusal: why the job cannot run, in one sentence; "" if it can.
        runs_alone: whether no other job may run beside it.
        is_new: whether the sweep's folder does not know the job yet.
        avoids_devices: whether the job runs in another process if the sweep's own process sees the GPUs.
        training: the identity of its training, which other jobs may reuse; None if it always trains by itself.
        needs: what the job needs of Slurm.
        measures_cores: whether it is a real run, or a twin that times its step.
        start: the result of `describe_start`, if the job searches.
        inherited: further overrides, by which it takes what the sweep's finished jobs have had; see `siblings.py`.
    """

    number: int
    overrides: Sequence[str]
    folder: str
    label: str
    refusal: str
    runs_alone: bool = True
    is_new: bool = True
    avoids_devices: bool = False
    training: Training | None = None
    needs: Needs = field(default_factory=Needs)
    measures_cores: bool = False
    inherited: Sequence[str] = ()
    start: tuple[str, dict[str, Any]] | None = None

    def for_launcher(self) -> list[str]:
        """Return the job's overrides with its folder and number, since launchers number their jobs anew."""
        place = [f"hydra.sweep.subdir='{self.folder}'", f"hydra.callbacks.report.number={self.number}"]
        return [*self.overrides, *self.inherited, *place]


class JobChecks:
    """Builds the jobs of a sweep as their runs would, and keeps the facts for each `SweepJob` by its overrides.

    Args:
        sweep: the configuration of the sweep itself.
        loader: composes the configuration of a job.
        is_resumed: whether the sweep has jobs already, so that a job's number depends on its settings.
    """

    def __init__(self, sweep: DictConfig, loader: ConfigLoader, is_resumed: bool) -> None:
        self.sweep = sweep
        self.loader = loader
        self.is_resumed = is_resumed
        self.folders: dict[tuple[str, ...], tuple[int, str]] = {}  # the job's number when checked, and its folder then
        self.runs_alone: dict[tuple[str, ...], bool] = {}
        self.measures_cores: dict[tuple[str, ...], bool] = {}
        self.avoids_devices: dict[tuple[str, ...], bool] = {}
        self.trainings: dict[tuple[str, ...], Training | None] = {}
        self.starts: dict[tuple[str, ...], tuple[str, dict[str, Any]] | None] = {}
        self.needs: dict[tuple[str, ...], Needs] = {}
        self.settings: dict[tuple[str, ...], Settings] = {}  # to recognise saved jobs; only filled for a resumed sweep
        self.inherited: dict[tuple[str, ...], list[str]] = {}  # the further overrides with which a job was built
        self.siblings: Siblings | None = None  # `read_saved_jobs` sets them
        self._options: dict[tuple[str, ...], Mapping[str, str]] = {}  # the names of the algorithm and the problem

    def check(self, overrides: Sequence[str], number: int) -> Mapping[str, str]:
        """Build a job unless it has been built, and return its options. Raise one of `MISTAKES` if it is refused."""
        key = tuple(overrides)
        return self._check_with(key, self.siblings.name_problem(key) if self.siblings else [], number)

    def check_with_sibling(self, fitted: Fitted) -> Fitted:
        """Return a combination that was built again with its sibling's defaults, unless these are today's."""
        assert self.siblings is not None
        passed = self.siblings.name_sibling(fitted.overrides, self.find_settings)
        if not passed:
            return fitted
        inherited = [*self.siblings.name_problem(fitted.overrides), *passed]
        (checked,) = fit_settings([fitted.overrides], lambda job, _: self._check_with(tuple(job), inherited, 0), False)
        return checked

    def _check_with(self, key: tuple[str, ...], inherited: list[str], number: int) -> Mapping[str, str]:
        if key not in self._options or self.inherited[key] != inherited:
            self.inherited[key] = inherited
            self._options.pop(key, None)
            self.settings.pop(key, None)
            self._options[key] = _check_job(self, key, 0 if self.is_resumed else number)
        return self._options[key]

    def find_settings(self, overrides: Sequence[str]) -> Settings | None:
        """Return the settings of a job of a resumed sweep; None if it cannot be built."""
        with suppress(*MISTAKES):
            self.check(overrides, 0)
        return self.settings.get(tuple(overrides))

    def find_folder(self, overrides: Sequence[str], number: int) -> str | None:
        """Return the name of a checked job's folder; None if the job cannot be composed."""
        if tuple(overrides) not in self.folders:
            return None
        checked_number, folder = self.folders[tuple(overrides)]
        if number == checked_number:
            return folder
        with self.compose([*overrides, *self.inherited[tuple(overrides)]], number) as config:
            return str(config.hydra.sweep.subdir)

    @contextmanager
    def compose(self, overrides: Sequence[str], number: int = 0) -> Iterator[DictConfig]:
        """Yield the configuration of a job, which is the current one within the block."""
        config = self.loader.load_sweep_config(self.sweep, list(overrides))
        with open_dict(config):
            config.hydra.job.num = number
        name_folder_(config, "hydra.sweep.subdir")
        with restored(), assume_world(plan_launchers_world(config.hydra)):
            make_current(config)
            yield config


def plan(
    sweep: DictConfig, loader: ConfigLoader, overrides: Sequence[str], saved: SavedSweep | None = None
) -> list[SweepJob]:
    """Return the jobs of a sweep by their numbers, and print a note if they differ in more than their swept values.

    Args:
        overrides: the sweep's overrides, with all values of each setting.
        saved: the sweep that goes on. Its jobs keep their numbers and folders, and new jobs follow them.

    Raises:
        UserError: if no job can run, or the overrides lack a job of the saved sweep.
    """
    checks = JobChecks(sweep, loader, is_resumed=saved is not None)
    earlier = read_saved_jobs(checks, saved, overrides) if saved else []
    fitted = fit_jobs(checks, overrides)
    if saved is None:
        numbers = sweep.hydra.sweeper.get("only_like")
        rule = "names jobs of an earlier sweep: add resume=FOLDER, or leave it out"
        require(numbers is None, ONLY_LIKE, rule, numbers)
        jobs = []
        first_folders: dict[tuple[str, ...], str] = {}
        for number, combination in enumerate(fitted):
            jobs.append(_separate_repetition(_make_job(checks, number, combination), first_folders))
        _require_runnable(jobs)
    else:
        jobs = _continue_jobs(checks, saved, earlier, fitted, overrides)
    for note in (*explain_omissions(fitted), *_explain_problems(sweep, fitted)):
        Terminal().say(f"note: {note}")
    return jobs


def fit_jobs(checks: JobChecks, overrides: Sequence[str]) -> list[Fitted]:
    """Return the checked combinations of a sweep, each without the settings that its options lack."""
    with closing(_show_progress(combinations(overrides, checks.loader))) as everything:
        return fit_settings(everything, checks.check)


def read_saved_jobs(checks: JobChecks, saved: SavedSweep, overrides: Sequence[str]) -> list[SavedJob]:
    """Return the jobs of a saved sweep, and give `checks` the finished ones as siblings.

    Raises:
        UserError: if saved overrides name code inside the sweep's folder, and the user has not typed them again.
    """
    current = set(overrides).union(*combinations(overrides, checks.loader))
    trusted = [f"--config-dir={path}" for path in Invocation(checks.sweep).config_dirs]

    def check_code(stored: Iterable[str]) -> None:
        saved.command.refuse_enclosed_code([word for word in stored if word not in current], trusted, Path.cwd())

    def fit(everything: Sequence[Sequence[str]], may_omit: bool) -> list[tuple[str, ...]]:
        return [job.overrides for job in fit_settings(everything, checks.check, may_omit)]

    checks.siblings = None
    check_code(saved.overrides)
    typed = overrides if saved.is_repeated_by(overrides) else saved.overrides
    jobs = saved.jobs or saved.plan_jobs(list(map(tuple, combinations(typed, checks.loader))), fit)
    check_code({word for job in jobs for word in job.overrides})
    checks.siblings = Siblings(saved, jobs, checks.compose)
    return jobs


def _continue_jobs(
    checks: JobChecks,
    saved: SavedSweep,
    earlier: Sequence[SavedJob],
    fitted: Sequence[Fitted],
    overrides: Sequence[str],
) -> list[SweepJob]:
    """Return the jobs of a saved sweep, followed by the new ones."""
    # If nothing can run although all settings were typed again, the refusal says more than the difference would.
    has_all_keys = read_values(saved.typed).keys() <= read_values(overrides).keys()
    if has_all_keys and all(combination.refusal for combination in fitted):
        _require_runnable([_make_job(checks, number, combination) for number, combination in enumerate(fitted)])
    indices = Matcher(saved, checks.sweep, fitted, checks.find_settings).match_jobs(earlier, overrides)
    ended = journal.read(saved.directory)
    jobs = []
    for number, job in enumerate(earlier):
        if number in indices:
            combination = fitted[indices[number]]
        else:
            (combination,) = fit_settings([job.overrides], checks.check, may_omit=False)
        if number not in ended or ended[number].status != "finished":
            combination = checks.check_with_sibling(combination)
        folder = (saved.directory / job.folder).resolve()
        has_begun = folder.is_dir() and saved.directory.resolve() in folder.parents
        jobs.append(replace(_make_job(checks, number, combination, job.folder if has_begun else ""), is_new=False))
    taken = {job.folder: job.number for job in jobs}  # the owner of each folder
    first_folders = {tuple(job.overrides): job.folder for job in reversed(jobs)}
    only_like = _list_wanted_settings(checks.sweep, jobs)
    for index in sorted(set(range(len(fitted))) - set(indices.values())):
        if only_like and drop_seed(fitted[index].overrides) not in only_like:
            continue
        combination = checks.check_with_sibling(fitted[index])
        new = _separate_repetition(_make_job(checks, len(jobs), combination), first_folders)
        if taken.setdefault(new.folder, new.number) != new.number:  # a resumed job would clear that folder
            clash = f"gives the folder {new.folder} of job {taken[new.folder]} to the new job {new.label} too"
            raise UserError(f"hydra.sweep.subdir {clash}: add ${{hydra.job.num}} to it")
        jobs.append(new)
    if len(jobs) > len(earlier) and not saved.is_repeated_by(overrides):
        _require_runnable(jobs[len(earlier) :], "new job")  # else all later commands would have to repeat a typo
    _require_runnable(jobs)
    return jobs


def _list_wanted_settings(sweep: DictConfig, jobs: Sequence[SweepJob]) -> set[frozenset[str]]:
    """Return the overrides, without seeds, of the jobs that `hydra.sweeper.only_like` names; nothing if it is null."""
    numbers = sweep.hydra.sweeper.get("only_like")
    if numbers is None:
        return set()
    is_valid = OmegaConf.is_list(numbers) and len(numbers) > 0
    is_valid = is_valid and all(type(number) is int and 0 <= number < len(jobs) for number in numbers)
    require(is_valid, ONLY_LIKE, f"must list numbers of the sweep's jobs, from 0 to {len(jobs) - 1}", numbers)
    return {drop_seed(jobs[number].overrides) for number in numbers}


def _separate_repetition(job: SweepJob, first_folders: dict[tuple[str, ...], str]) -> SweepJob:
    """Add the number to the folder of a job that repeats another, if `hydra.sweep.subdir` gives both the same one.

    Args:
        first_folders: for each set of overrides, the folder of the first job that had it. A first job is added here.
    """
    overrides = tuple(job.overrides)
    if first_folders.get(overrides) == job.folder:
        return replace(job, folder=f"{job.folder}-{job.number}")
    first_folders.setdefault(overrides, job.folder)
    return job


def _require_runnable(jobs: Sequence[SweepJob], noun: str = "job") -> None:
    """Raise the most helpful refusal if all jobs are refused."""
    if all(job.refusal for job in jobs):
        job = next((job for job in jobs if "did you mean" in job.refusal), jobs[0])
        alike = len({job.refusal for job in jobs}) == 1
        which = "" if job.refusal.startswith(job.label) else f"with {job.label}, "
        raise UserError(job.refusal if alike else f"no {noun} of this sweep can run: {which}{job.refusal}")


def _show_progress(everything: Sequence[list[str]]) -> Generator[list[str]]:
    """Yield the combinations, and show on a terminal how many have been checked: a hundred take several seconds."""
    silent = Console(quiet=True)
    with (
        terminal() as screen,
        Progress(silent, screen=screen or silent).phase("checking", len(everything), of="jobs", rate="") as update,
    ):
        for number, overrides in enumerate(everything, start=1):
            yield overrides
            update(number)


def combinations(overrides: Sequence[str], loader: ConfigLoader | None = None) -> list[list[str]]:
    """Return the overrides of each job; the values of the last setting vary fastest.

    Args:
        loader: knows the options of a group, for `glob(...)`.

    >>> combinations(["algorithm=ddp,fsdp", "problem=cnn", "seed=0,1"])[1]
    ['algorithm=ddp', 'problem=cnn', 'seed=1']

    Raises:
        UserError: for a range without steps, a setting without values, or too many jobs.
    """
    all_overrides = OverridesParser.create(config_loader=loader).parse_overrides(list(overrides))
    # If a setting occurs twice, the last one counts.
    effective = {override.get_key_element(): override for override in all_overrides}.values()
    for override in effective:
        JOBS.check(num_values(override), f"{override.input_line!s:.60}", "take fewer values")
    values = list(map(_expand_override, effective))
    JOBS.check(math.prod(map(len, values)), "the sweep", "take fewer values")
    return [list(job) for job in itertools.product(*values)]


def _expand_override(override: Override) -> list[str]:
    if not override.is_sweep_override():
        return [str(override.input_line)]
    key = override.get_key_element()
    if not override.is_discrete_sweep():
        example = f"{key}=range(start,stop,step)"
        raise UserError(f"{override.input_line} has endless values: use {example}, or let hydra/sweeper=optuna choose")
    return [f"{key}={value}" for value in expand_values(override)]


def _check_job(checks: JobChecks, overrides: tuple[str, ...], number: int) -> Mapping[str, str]:
    """Build a job as its run would, enter the findings into `checks`, and return the job's options."""
    try:
        with checks.compose([*overrides, *checks.inherited[overrides]], number) as config:
            checks.folders[overrides] = number, str(config.hydra.sweep.subdir)
            check_named_calibration(config)
            setup = build_setup(config)
            asks_for_turn = config.hydra.sweeper.get("n_jobs") == 1 and checks.sweep.hydra.sweeper.get("n_jobs") != 1
            checks.runs_alone[overrides] = must_run_alone(setup) or asks_for_turn
            checks.measures_cores[overrides] = measures_cores(setup)
            checks.avoids_devices[overrides] = not (measures_cores(setup) or needs_devices(config))
            if checks.is_resumed:
                options = {group: config.hydra.runtime.choices.get(group) for group in GROUPS}
                checks.settings[overrides] = options | read_settings(config) | {WORKERS: find_num_workers(setup)}
            if isinstance(setup.problem, Supervised):
                with suppress(UserError):  # the job reports that
                    setup.problem.import_code()  # `find_overwritten_file` looks at the files that this opens
            checks.trainings[overrides] = identify_training(setup)
            checks.starts[overrides] = describe_start(config, setup)
            checks.needs[overrides] = find_needs(config, setup)
    except MISTAKES:
        raise
    except Exception:
        return {}  # a bug in the user's own component: let the job run and show the traceback
    return {group: config.hydra.runtime.choices.get(group) for group in ("algorithm", "problem")}


def _explain_problems(sweep: DictConfig, fitted: Sequence[Fitted[Mapping[str, str]]]) -> list[str]:
    """Return a note if the jobs have different default problems. Each job keeps the one that it has alone."""
    algorithms: dict[str, dict[str, None]] = {}  # by problem; the inner dict is an ordered set
    for options in (combination.built for combination in fitted if combination.built):
        algorithms.setdefault(options["problem"], {})[options["algorithm"]] = None
    if len(algorithms) < 2 or {"problem", "experiment"} & set(sweep.hydra.callbacks.report.varies):
        return []
    problems = ", and ".join(f"{problem} for {', '.join(names)}" for problem, names in algorithms.items())
    common = next(problem for problem in algorithms if problem != USUAL_PROBLEM)
    for algorithm in itertools.chain(*algorithms.values()):
        if LAYERED_PROBLEM in list_default_problems(algorithm):  # it cannot train a linear model
            common = LAYERED_PROBLEM
    return [f"the default problem is {problems}, so they are ranked apart: add problem={common} to compare them all"]


def _make_job(checks: JobChecks, number: int, fitted: Fitted, folder: str = "") -> SweepJob:
    """Return the job of a combination. If it has no folder yet and cannot be composed, it gets the default name."""
    sweep = checks.sweep
    overrides = parsed(fitted.overrides)
    varies = sweep.hydra.callbacks.report.varies
    settings = settings_of(overrides)
    varied = {key: settings[key] for key in varies if key in settings}
    default_folder = folder_name(number, choices(sweep, fitted.overrides), settings.get("seed", sweep.seed), varied)
    folder = folder or checks.find_folder(fitted.overrides, number) or default_folder
    runs_alone = checks.runs_alone.get(fitted.overrides, True)
    job = SweepJob(number, list(fitted.overrides), folder, label(overrides, varies), fitted.refusal, runs_alone)
    job = replace(job, measures_cores=checks.measures_cores.get(fitted.overrides, False))
    job = replace(job, inherited=checks.inherited.get(fitted.overrides, ()), start=checks.starts.get(fitted.overrides))
    avoids_devices = checks.avoids_devices.get(fitted.overrides, False)
    needs = checks.needs.get(fitted.overrides, Needs())
    return replace(job, avoids_devices=avoids_devices, training=checks.trainings.get(fitted.overrides), needs=needs)


def choices(sweep: DictConfig, overrides: Sequence[str]) -> Mapping[str, Any]:
    """Return the option that a job chooses in each config group, even if the job cannot be composed."""
    return {**sweep.hydra.runtime.choices, **settings_of(parsed(overrides))}
