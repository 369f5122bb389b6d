"""Finds the folders of options: conf/, and a user's own folders on the command line, which take precedence.

Hydra knows these folders only after composing, but they are also needed to explain why composing failed.
"""

import re
import sys
from collections.abc import Sequence
from pathlib import Path

from harness.environment.working_directory import typed_in

CONF = Path(__file__).parents[2] / "conf"
SWEEP_FILE = "sweep.json"  # the file with the arguments that started a sweep
TUNING_FILE = "arguments.json"  # the same for a tuning
CONFIG_DIR = ("--config-dir", "-cd")  # flags whose value is a folder of the user's own
GROUPS = (
    "algorithm",
    "algorithm/inner",
    "algorithm/optimizer",
    "algorithm/schedule",
    "algorithm/pipeline_schedule",
    "algorithm/mixing",
    "algorithm/compression",
    "algorithm/combining",
    "algorithm/partition",
    "algorithm/devices",
    "algorithm/availability",
    "hardware",
    "hardware/compute",
    "hardware/memory",
    "hardware/protocol",
    "problem",
    "timed_as",
    "data",
    "faults/availability",
    "tracking",
    "experiment",
    "sweep",
)


def folders(arguments: Sequence[str]) -> list[Path]:
    """Return all folders with options: conf/ first, then the user's own.

    >>> folders(["--config-dir", "mine", "+hydra.searchpath=['file:///ours', pkg://theirs]"])[1:]
    [PosixPath('mine'), PosixPath('/ours')]
    """
    users_folders: list[str] = []
    for before, argument in zip(["", *arguments], arguments, strict=False):
        name, _, value = argument.partition("=")
        if before in CONFIG_DIR:
            users_folders.append(argument)
        elif value and name in CONFIG_DIR:
            users_folders.append(value)
        elif name.lstrip("+") == "hydra.searchpath":
            paths = re.findall(r"[^\[\],\s'\"]+", value)
            users_folders += [path.removeprefix("file://") for path in paths if not path.startswith("pkg://")]
    return [CONF, *map(Path, users_folders)]


def found(pattern: str) -> list[Path]:
    """Return the option files that match a pattern such as "algorithm/*.yaml": ours first, then the user's."""
    if not pattern or pattern.startswith("/"):  # the user left a name in the pattern empty
        return []
    return [path for folder in folders(sys.argv[1:]) for path in sorted(folder.glob(pattern))]


def shown(directory: Path) -> str:
    """Return a folder relative to where the command was typed, or unchanged if it lies outside."""
    here = typed_in()
    return str(directory.relative_to(here) if directory.is_relative_to(here) else directory)
