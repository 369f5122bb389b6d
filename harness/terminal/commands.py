"""Formats commands as the user would type them, for messages. This module imports nothing heavy."""

import re
import shlex
import shutil
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

import twinclock_imports
from harness.environment.working_directory import typed_in

ROOT = Path(twinclock_imports.ROOT)
SCRIPT = Path(sysconfig.get_path("scripts"), "twinclock")  # where pip installs the command
IS_TWINCLOCK = Path(sys.argv[0]).name == "twinclock"  # read now: running a command replaces sys.argv[0]


def typed(word: str) -> str:
    """Return a command in a form that works in the user's shell, which is usually `twinclock WORD`.

    If the virtual environment is in the working directory and not activated, as after `make run`, the result is
    `.venv/bin/twinclock`. In a clone that is not installed, it is `python run.py` or `python -m ...`.
    """
    here = typed_in()
    if SCRIPT.is_file():
        if SCRIPT.is_relative_to(here) and shutil.which("twinclock") != str(SCRIPT):
            return f"{shlex.quote(str(SCRIPT.relative_to(here)))} {word}"
    elif not IS_TWINCLOCK and (here / "run.py").is_file() and (here / "run.py").samefile(ROOT / "run.py"):
        module = "experiments.lectures" if word == "lecture" else f"harness.commands.{word}"
        return "python run.py" if word == "run" else f"python -m {module}"
    return f"twinclock {word}"


def name_launcher(num_hosts: int | None) -> str:
    """Return the words that stand before the settings of a run whose launcher's own command is unknown."""
    return f"the same launcher on {num_hosts} hosts with" if num_hosts and num_hosts > 1 else "the same launcher with"


def select_slurm_overrides(overrides: Sequence[str]) -> list[str]:
    """Return the overrides that send a command's jobs to Slurm, except `setup`, whose lines may hold secrets.

    >>> select_slurm_overrides(["seed=1", "hydra/launcher=submitit_slurm", "hydra.launcher.nodes=2"])
    ['hydra/launcher=submitit_slurm', 'hydra.launcher.nodes=2']
    """
    if "hydra/launcher=submitit_slurm" not in overrides:
        return []
    return [override for override in overrides if re.match(r"\+*hydra[./]launcher(?!\.setup)", override)]
