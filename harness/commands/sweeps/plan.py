"""Plans the jobs of a sweep: one per combination of values, each checked with its own options."""

import itertools
import math
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from hydra.core.config_loader import ConfigLoader
from hydra.core.override_parser.overrides_parser import OverridesParser
from hydra.core.override_parser.types import Override
from omegaconf import DictConfig, open_dict
from rich.console import Console

from hardware.simulated.costs.compute import Fixed, Roofline
from hardware.simulated.machine import Simulated
from harness.calibration.in_use import is_twin
from harness.commands.sweeps.fitting import Fitted, explain_omissions, fit_settings
from harness.commands.sweeps.log import terminal
from harness.commands.sweeps.resume import has_every_combination
from harness.environment.sizes import JOBS
from harness.errors import UserError
from harness.problems.users.custom.supervised import Supervised
from harness.records import stored_calibration
from harness.runner.build import build_setup
from harness.runner.building.folder_name import name_folder_
from harness.runner.setup import Setup
from harness.settings.default_problem import USUAL_PROBLEM
from harness.settings.invocation import make_current, restored
from harness.settings.mistakes import MISTAKES
from harness.settings.varied import folder_name, label, num_values, parsed, settings_of
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress


@dataclass(frozen=True)
class Job:
    """One job of a sweep.

    Args:
        folder: the name of its folder in the sweep's.
        label: the values of the swept settings, as typed.
        refusal: why the job cannot run, in one sentence; "" if it can.
        runs_alone: whether no other job may run beside it.
    """

    number: int
    overrides: Sequence[str]
    folder: str
    label: str
    refusal: str
    runs_alone: bool = True

    def for_launcher(self) -> list[str]:
        """Return the job's overrides with its folder and number, since launchers number their jobs anew."""
        return [
            *self.overrides,
            f"hydra.sweep.subdir='{self.folder}'",
            f"hydra.callbacks.report.number={self.number}",
        ]


def plan(sweep: DictConfig, loader: ConfigLoader, overrides: Sequence[str]) -> list[Job]:
    """Return the jobs of a sweep, and print a note if they differ in more than their swept values.

    Args:
        sweep: the configuration of the sweep itself.
        loader: composes the configuration of a job.
        overrides: the sweep's overrides, with all values of each setting.

    Raises:
        UserError: if no job can run.
    """
    may_omit = not has_every_combination(Path(sweep.hydra.sweep.dir))
    folders: dict[tuple, str] = {}
    alone: dict[tuple, bool] = {}
    with closing(_show_progress(combinations(overrides, loader))) as everything:
        fitted = fit_settings(everything, partial(_check_job, sweep, loader, folders, alone), may_omit)
    jobs = [_make_job(sweep, number, each, folders.get(each.overrides)) for number, each in enumerate(fitted)]
    jobs = [replace(job, runs_alone=alone.get(tuple(job.overrides), True)) for job in jobs]
    if all(job.refusal for job in jobs):
        job = next((job for job in jobs if "did you mean" in job.refusal), jobs[0])
        alike = len({job.refusal for job in jobs}) == 1
        which = "" if job.refusal.startswith(job.label) else f"with {job.label}, "
        raise UserError(job.refusal if alike else f"no job of this sweep can run: {which}{job.refusal}")
    for note in (*explain_omissions(fitted), *_explain_problems(sweep, fitted)):
        Terminal().say(f"note: {note}")
    return jobs


def _show_progress(everything: Sequence[list[str]]) -> Generator[list[str], None, None]:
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
        UserError: for a range without steps, or too many jobs.
    """
    given = OverridesParser.create(config_loader=loader).parse_overrides(list(overrides))
    last = {each.get_key_element(): each for each in given}.values()  # if a setting occurs twice, the last one counts
    for each in last:
        JOBS.check(num_values(each), f"{each.input_line!s:.60}", "take fewer values")
    values = [*map(_values, last)]
    JOBS.check(math.prod(map(len, values)), "the sweep", "take fewer values")
    return [list(job) for job in itertools.product(*values)]


def _values(override: Override) -> list[str]:
    if not override.is_sweep_override():
        return [str(override.input_line)]
    key = override.get_key_element()
    if not override.is_discrete_sweep():
        some = f"{key}=range(start,stop,step)"
        raise UserError(f"{override.input_line} has endless values: use {some}, or let hydra/sweeper=optuna choose")
    return [f"{key}={value}" for value in override.sweep_string_iterator()]


def _check_job(
    sweep: DictConfig,
    loader: ConfigLoader,
    folders: dict[tuple, str],
    alone: dict[tuple, bool],
    overrides: Sequence[str],
    number: int,
) -> Mapping[str, str]:
    """Build a job as its run would, enter its folder's name and its `runs_alone`, and return its options."""
    try:
        config = loader.load_sweep_config(sweep, list(overrides))
        with open_dict(config):
            config.hydra.job.num = number
        name_folder_(config, "hydra.sweep.subdir")
        with restored():
            make_current(config)
            folders[tuple(overrides)] = str(config.hydra.sweep.subdir)
            setup = build_setup(config)
            alone[tuple(overrides)] = _must_run_alone(setup)
            if isinstance(setup.problem, Supervised):
                with suppress(UserError):  # the job reports that
                    setup.problem.import_code()  # `find_overwritten_file` looks at the files that this opens
    except MISTAKES:
        raise
    except Exception:
        return {}  # a bug in the user's own component: let the job run and show the traceback
    return {group: config.hydra.runtime.choices.get(group) for group in ("algorithm", "problem")}


def _must_run_alone(setup: Setup) -> bool:
    """Return whether no other job may run beside a job.

    Real runs and twins of this machine measure its cores. A run with checkpoints needs its own handlers of signals.
    """
    hardware = setup.hardware
    measures = is_twin(setup.calibration) and not stored_calibration.is_named()
    if not isinstance(hardware, Simulated) or measures or setup.settings.checkpoint.is_on:
        return True
    return hardware.values_on != 1 or not all(isinstance(device, Roofline | Fixed) for device in hardware.devices)


def _explain_problems(sweep: DictConfig, fitted: Sequence[Fitted[Mapping[str, str]]]) -> list[str]:
    """Return a note if the swept algorithms have different default problems. Each job keeps the one it has alone."""
    algorithms: dict[str, dict[str, None]] = {}
    for chosen in (each.built for each in fitted if each.built):
        algorithms.setdefault(chosen["problem"], {})[chosen["algorithm"]] = None
    if len(algorithms) < 2 or {"problem", "experiment"} & {*sweep.hydra.callbacks.report.varies}:
        return []
    problems = ", and ".join(f"{problem} for {', '.join(names)}" for problem, names in algorithms.items())
    common = next(problem for problem in algorithms if problem != USUAL_PROBLEM)
    return [f"the default problem is {problems}, so they are ranked apart: add problem={common} to compare them all"]


def _make_job(sweep: DictConfig, number: int, fitted: Fitted, folder: str | None) -> Job:
    """Return the job of a combination. If it could not be composed, its folder gets the default name."""
    given = parsed(fitted.overrides)
    varies = sweep.hydra.callbacks.report.varies
    settings = settings_of(given)
    varied = {key: settings[key] for key in varies if key in settings}
    usual = folder_name(number, choices(sweep, fitted.overrides), settings.get("seed", sweep.seed), varied)
    return Job(number, [*fitted.overrides], folder or usual, label(given, varies), fitted.refusal)


def choices(sweep: DictConfig, overrides: Sequence[str]) -> Mapping[str, Any]:
    """Return the option that a job chooses in each config group, even if the job cannot be composed."""
    return {**sweep.hydra.runtime.choices, **settings_of(parsed(overrides))}
