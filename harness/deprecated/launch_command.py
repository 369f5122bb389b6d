"""`python -m hardware.simulated.launch` is `twinclock launch`, whose code is in `harness/commands/launch/`."""

from collections.abc import Sequence

from hardware.launcher.common.options import Options
from harness.commands.launch.arguments import DESCRIPTION, launches
from harness.commands.launch.command import command_line, main

__all__ = ["DESCRIPTION", "main", "parse"]


def parse(arguments: Sequence[str]) -> Options:
    """Return the options of the first run that a command line asks for."""
    return launches(arguments)[0]


if __name__ == "__main__":
    command_line()
