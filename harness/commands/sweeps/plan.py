"""Plans the jobs of a sweep: one per combination of values, each checked with its own options."""

import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from hydra.core.config_loader import ConfigLoader
from hydra.core.override_parser.overrides_parser import OverridesParser
from hydra.core.override_parser.types import Override
from omegaconf import DictConfig, open_dict
from rich.console import Console

from harness.commands.sweeps.log import terminal
from harness.environment.hidden import scrubbed
from harness.environment.sizes import JOBS
from harness.errors import UserError
from harness.runner.build import build_setup
from harness.settings.invocation import make_current, restored
from harness.settings.mistakes import MISTAKES, sentence
from harness.settings.varied import folder_name, label, num_values, parsed, settings_of
from harness.terminal.progress import Progress


@dataclass(frozen=True)
class Job:
    """One job of a sweep.

    Args:
        folder: the name of its folder in the sweep's.
        label: the values of the swept settings, as typed.
        refusal: why the job cannot run, in one sentence; "" if it can.
    """

    number: int
    overrides: Sequence[str]
    folder: str
    label: str
    refusal: str

    def for_launcher(self) -> list[str]:
        """Return the job's overrides with its folder and number, since launchers number their jobs anew."""
        return [
            *self.overrides,
            f"hydra.sweep.subdir='{self.folder}'",
            f"hydra.callbacks.report.number={self.number}",
        ]


def plan(sweep: DictConfig, loader: ConfigLoader, overrides: Sequence[str]) -> list[Job]:
    """Return the jobs of a sweep.

    Args:
        sweep: the configuration of the sweep itself.
        loader: composes the configuration of a job.
        overrides: the sweep's overrides, with all values of each setting.

    Raises:
        UserError: if no job can run.
    """
    jobs: list[Job] = []
    everything = combinations(overrides, loader)
    with _shown(len(everything)) as update:
        for overrides_of_job in everything:
            jobs.append(_checked(sweep, loader, len(jobs), overrides_of_job))
            update(len(jobs))
    if all(job.refusal for job in jobs):
        job = next((job for job in jobs if "did you mean" in job.refusal), jobs[0])
        alike = len({job.refusal for job in jobs}) == 1
        raise UserError(job.refusal if alike else f"no job of this sweep can run: with {job.label}, {job.refusal}")
    return jobs


@contextmanager
def _shown(total: int) -> Iterator[Callable[[int], None]]:
    """Show on a terminal how many jobs have been checked: a hundred take several seconds."""
    silent = Console(quiet=True)
    with (
        terminal() as screen,
        Progress(silent, screen=screen or silent).phase("checking", total, of="jobs", rate="") as update,
    ):
        yield update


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


def _checked(sweep: DictConfig, loader: ConfigLoader, number: int, overrides: Sequence[str]) -> Job:
    """Return a job, after checking it by building its configuration and components as its run would."""
    given = parsed(overrides)
    varies = sweep.hydra.callbacks.report.varies
    refusal = ""
    settings = settings_of(given)
    varied = {key: settings[key] for key in varies if key in settings}
    folder = folder_name(number, choices(sweep, overrides), settings.get("seed", sweep.seed), varied)
    try:
        config = loader.load_sweep_config(sweep, list(overrides))
        with open_dict(config):
            config.hydra.job.num = number
        with restored():
            make_current(config)
            folder = str(config.hydra.sweep.subdir)
            build_setup(config)
    except MISTAKES as error:
        refusal = scrubbed(sentence(error, overrides))
    except Exception:
        refusal = ""  # a bug in the user's own component: let the job run and show the traceback
    return Job(number, overrides, folder, label(given, varies), refusal)


def choices(sweep: DictConfig, overrides: Sequence[str]) -> Mapping[str, Any]:
    """Return the option that a job chooses in each config group, even if the job cannot be composed."""
    return {**sweep.hydra.runtime.choices, **settings_of(parsed(overrides))}
