"""Runs whole commands for the benchmarks that time what users type."""

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from harness.records.stored_calibration import VARIABLE  # no command inherits the variables of the calibration
from harness.terminal.commands import ROOT


def run_command(
    arguments: Sequence[str],
    folder: Path,
    variables: Mapping[str, str] | None = None,
    root: Path = ROOT,
    script: Path | None = None,
) -> str:
    """Run the `run.py` of `root` in a folder, and return what it prints. Without `variables` its cache is there too.

    A `script` takes the place of `run.py`.
    """
    environment = {name: value for name, value in os.environ.items() if not name.startswith(VARIABLE)}
    environment |= {"XDG_CACHE_HOME": str(folder / "cache")} if variables is None else variables
    command = [sys.executable, str(script.resolve() if script else root / "run.py"), *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{shlex.join(command)} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout
