"""Reads and writes `sweep.json`, which has a sweep's command and its jobs. This module imports nothing heavy."""

import os
import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Self

import yaml
from omegaconf import OmegaConf
from omegaconf.errors import OmegaConfBaseException

from harness.commands.sweeps import journal
from harness.environment.hidden import scrubbed
from harness.environment.whole_files import replace_text
from harness.errors import UserError, unwritable
from harness.records.canonical import digest, to_json
from harness.records.masking import mask_override
from harness.records.migrations import formats
from harness.records.migrations.sweeps import Fit, Overrides, recover_jobs
from harness.records.places import places_entry
from harness.records.secret_values import hide_arguments, reveal_secrets
from harness.settings.arguments import is_override, of_hydra
from harness.settings.folders import SWEEP_FILE, folders, shown
from harness.settings.saved_command import SavedCommand
from twinclock_imports import VERSION

KEY = "resume="
ONLY_LIKE = "hydra.sweeper.only_like"  # limits an extension to further seeds of some jobs
HYDRA_FILE = "multirun.yaml"  # the configuration of the sweep itself, which Hydra's own sweeper writes too


@dataclass(frozen=True)
class SavedJob:
    """A job that a sweep has numbered."""

    overrides: Sequence[str]
    folder: str = ""  # relative to the sweep's folder; "" if it is unknown


@dataclass(frozen=True)
class SavedSweep:
    """A sweep that has begun. The paths in its overrides are those of today, even if the project has moved."""

    directory: Path
    command: SavedCommand
    content: Mapping[str, Any]  # all of `sweep.json`

    @classmethod
    def read(cls, directory: Path) -> Self | None:
        """Return the sweep in a folder; None if there is none.

        Raises:
            UserError: if its file is damaged, or has a newer format.
        """
        if not (directory / SWEEP_FILE).is_file():
            return None
        content = formats.read_command_file(directory / SWEEP_FILE, formats.SWEEP_FORMAT)
        command = SavedCommand.read(directory, SWEEP_FILE)
        return None if command is None else cls(directory, command, content)

    @cached_property
    def typed(self) -> list[str]:
        """The overrides of the command line, without Hydra's own."""
        return [self.command.move_paths(override) for override in list_task_overrides(self.command.arguments)]

    @cached_property
    def params(self) -> list[str]:
        """The overrides that `hydra.sweeper.params` had when the sweep last ran. Its file may have changed since."""
        with suppress(OSError, AttributeError, ValueError, yaml.YAMLError, OmegaConfBaseException):
            return list_params(OmegaConf.load(self.directory / HYDRA_FILE).hydra.sweeper.params)
        return []

    @property
    def overrides(self) -> list[str]:
        """All overrides, as the sweeper got them."""
        return [*self.params, *self.typed]

    def is_repeated_by(self, overrides: Sequence[str]) -> bool:
        """Return whether the sweeper's overrides are unchanged. A user's own Hydra application saves none."""
        return not self.command.arguments or self.overrides == list(overrides)

    @cached_property
    def jobs(self) -> list[SavedJob]:
        """The jobs in the order of their numbers; [] if the file does not list them."""
        jobs = []
        try:
            for entry in self.content["jobs"]:
                overrides = hide_arguments(map(self.command.move_paths, entry["overrides"]))
                jobs.append(SavedJob(overrides, str(entry["folder"])))
        except LookupError, TypeError:
            return []
        return jobs

    def plan_jobs(self, combinations: Sequence[Overrides], fit: Fit) -> list[SavedJob]:
        """Return the jobs of a sweep whose file does not list them, given the combinations of its values."""
        folders = {number: ended.folder for number, ended in journal.read(self.directory).items()}
        return [SavedJob(**entry) for entry in recover_jobs(self.content, self.directory, folders, combinations, fit)]

    def refuse_extension(self, difference: str) -> UserError:
        """Return the error for a command that lacks a job of this sweep. `difference` says which job."""
        typed = shlex.join(override for override in self.typed if not override.startswith("runs_dir="))
        fix = f"repeat its overrides ({typed}) with more values, or start a new sweep without {KEY}"
        return UserError(f"{KEY}{shown(self.directory)} must keep every job of that sweep, but {difference}: {fix}")


def save_sweep(directory: Path, arguments: Sequence[str], jobs: Sequence[SavedJob]) -> None:
    """Write the file of a sweep. An earlier one is replaced at once, so that an interrupt leaves a whole file.

    Raises:
        UserError: if the folder cannot be written.
    """
    content: dict[str, Any] = {formats.KEY: formats.SWEEP_FORMAT}
    content |= {"arguments": list(arguments), "command": identify_sweep(arguments)}
    values = []
    for argument in arguments:
        values += [value.strip("'\"") for value in re.split("[=,]", argument)[1:]]
    content |= places_entry(directory, folders(arguments)[1:], values)  # to find the paths after the project has moved
    # Hydra has resolved the environment variables in `hydra.sweeper.params`, so the jobs are scrubbed of secrets.
    content["jobs"] = [asdict(SavedJob(list(map(scrubbed, job.overrides)), scrubbed(job.folder))) for job in jobs]
    path = directory / SWEEP_FILE
    content[formats.SWEEP_RELEASE] = VERSION
    with suppress(UserError):  # a new sweep has no file yet
        earlier = formats.read_command_file(path, formats.SWEEP_FORMAT)
        content[formats.SWEEP_RELEASE] = earlier.get(formats.SWEEP_RELEASE)
    try:
        directory.mkdir(parents=True, exist_ok=True)
        replace_text(path, to_json(content, indent=2) + "\n")
    except OSError as error:
        raise UserError(unwritable(path, error)) from error


def identify_sweep(arguments: Sequence[str], keeps_secrets: bool = False) -> str:
    """Return a hash of the overrides that decide a sweep's runs, and of the environment variables that they use.

    Args:
        keeps_secrets: whether secrets count too, as they may in the hash of a stored sweep.
    """
    overrides = set(map(reveal_secrets if keeps_secrets else mask_override, filter(decides_runs, arguments)))
    values = [os.environ.get(name) for name in sorted(re.findall(r"oc\.env:(\w+)", " ".join(overrides)))]
    return digest([overrides, folders(arguments)[1:], values])


def decides_runs(argument: str) -> bool:
    """Return whether an argument is an override of the runs' settings, and not of their folder or their launcher."""
    return is_override(argument) and not of_hydra(argument) and not argument.startswith("runs_dir=")


def list_task_overrides(arguments: Sequence[str]) -> list[str]:
    """Return the overrides of a command line, without Hydra's own."""
    return [argument for argument in arguments if is_override(argument) and not of_hydra(argument)]


def list_params(params: Mapping[Any, Any] | None) -> list[str]:
    """Return the overrides that the setting `hydra.sweeper.params` stands for."""
    return hide_arguments(f"{key}={value}" for key, value in (params or {}).items())
