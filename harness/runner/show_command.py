"""The command that prints the details of a run."""

import shlex
from pathlib import Path

from harness.environment.working_directory import typed_in
from harness.records.latest import find_latest_run
from harness.settings.folders import shown
from harness.terminal.commands import typed


def format_show_command(folder: Path) -> str:
    """Return `twinclock show`, with the run's folder unless the command would take that one by itself."""
    if find_latest_run(typed_in()) == folder:
        return typed("show")
    return f"{typed('show')} {shlex.quote(shown(folder))}"
