"""Identifies the command of a single run, so that a restart finds its earlier folder. It imports nothing heavy."""

import os
from collections.abc import Sequence
from pathlib import Path

from omegaconf import DictConfig

from harness.records.jobs import AUTO, Command, LauncherJob, jobs_of
from harness.records.masking import mask_override, mask_settings
from harness.records.secret_values import list_variables, reveal_secrets
from harness.settings.folders import folders
from harness.settings.from_environment import FromEnvironment, dotted
from harness.settings.invocation import Invocation

# Groups whose option identifies a command, even if the environment chose it.
NAMING = ("algorithm", "hardware", "problem", "data")


def describe_command(
    config: DictConfig, invocation: Invocation, from_environment: Sequence[FromEnvironment], problem: str
) -> Command:
    """Return what identifies a command if it trains this problem, with the jobs that may repeat it."""
    jobs = [LauncherJob(AUTO)] if config.get("resume") == AUTO else jobs_of(os.environ)
    runs_dir = Path(invocation.hydra.runtime.cwd, config.runs_dir)
    users_folders = (invocation.hydra.runtime.cwd, *list_users_folders(invocation))
    choices = {**invocation.choices, "problem": problem}
    variables = [setting for setting in from_environment if not all(map(list_variables, setting.variables))]
    overrides = drop_resume(invocation.overrides)
    environment = {dotted(setting.key): setting.value for setting in variables}
    identity = {  # only its hash is stored
        "overrides": sorted(map(mask_override, overrides)),
        "options": [choices[group] for group in NAMING],
        "folders": [os.path.relpath(folder, runs_dir) for folder in users_folders],
        "environment": mask_settings(environment),
    }
    with_secrets = identity | {"overrides": sorted(map(reveal_secrets, overrides)), "environment": environment}
    return Command(runs_dir, identity, jobs, with_secrets)


def list_users_folders(invocation: Invocation) -> list[Path]:
    """Return the folders of options that a command names."""
    return folders(invocation.arguments)[1:]  # the first is our own conf/


def drop_resume(arguments: Sequence[str]) -> list[str]:
    """Return a command line without the words that ask to resume it."""
    return [word for word in arguments if not word.lstrip("+").startswith(("resume=", "checkpoint.resume_from="))]
