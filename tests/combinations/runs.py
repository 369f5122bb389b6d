"""Carries out a command line with its baselines and its record, in a new process or in the test's own."""

import io
import json
import re
import shlex
import tempfile
from collections.abc import Sequence
from contextlib import chdir, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from commands import command
from omegaconf import OmegaConf

from harness.errors import TwinclockError
from harness.runner.run import Train, run_config
from harness.settings.composing import composed
from harness.settings.invocation import Invocation, restored
from harness.settings.mistakes import say


@dataclass(frozen=True)
class Run:
    """A command that has ended.

    Args:
        output: all that it printed.
        folder: the folder of its record; None if it was refused.
        summary: its `summary.json` when it ended; empty if it was refused.
    """

    arguments: Sequence[str]
    status: int
    output: str
    folder: Path | None
    summary: dict[str, Any]

    @property
    def error(self) -> str:
        """The sentence of the error; "" if there was none."""
        return self.output.partition("error: ")[2].strip() if self.status else ""

    @property
    def has_finished(self) -> bool:
        """Whether the run has trained to its end."""
        return self.status == 0

    @property
    def has_diverged(self) -> bool:
        """Whether the run has ended with a loss that is not finite, as some drawn learning rates make it."""
        return self.summary.get("run/status") == "diverged"

    @property
    def has_given_up(self) -> bool:
        """Whether the run has ended at its first fault, as it was told to."""
        return "faults.max_restarts=0" in self.error

    @property
    def baseline_limits(self) -> list[str]:
        """The sentences that say why a baseline was shortened or left out."""
        return [self.summary[key] for key in ("speedup/baseline_limit", "speedup/self_limit") if key in self.summary]

    @cached_property
    def config(self) -> dict[str, Any]:
        """All settings of the run."""
        assert self.folder is not None
        return json.loads((self.folder / "manifest.json").read_text())["config"]

    @cached_property
    def rows(self) -> list[dict[str, Any]]:
        """The evaluations of the run."""
        assert self.folder is not None
        return [*map(json.loads, (self.folder / "history.jsonl").read_text().splitlines())]

    def find_commands(self, word: str) -> list[list[str]]:
        """Return the arguments of each `twinclock <word>` that the run has printed, or left to `twinclock show`."""
        details = [self.summary.get(key, "") for key in ("run/twin_command", "speedup/tune_command")]
        lines = re.findall(rf"twinclock {word} (.+)", "\n".join([self.output, *details]))
        return [shlex.split(line) for line in dict.fromkeys(lines)]


def run_in_new_process(arguments: Sequence[str], directory: Path) -> Run:
    """Run `twinclock run` in a directory. It fails the test if it takes longer than `PATIENCE_S`."""
    before = _list_folders(directory)
    done = command(*arguments, cwd=directory)
    resumed = [directory / word.removeprefix("resume=") for word in arguments if word.startswith("resume=")]
    folder = next(iter(resumed or _list_folders(directory) - before), None)
    return _read_run(arguments, done.returncode, done.stdout + done.stderr, folder)


def run_in_this_process(overrides: Sequence[str], directory: Path, train: Train | None = None) -> Run:
    """Do what the command does for a new single run, without loading modules and kernels again."""
    folder = Path(tempfile.mkdtemp(prefix="run-", dir=directory))
    output = io.StringIO()
    status = 0
    with chdir(directory), restored(), redirect_stdout(output), redirect_stderr(output):
        config = composed(overrides, as_hydra=True)
        Invocation.current().move_to(folder)
        try:
            run_config(OmegaConf.masked_copy(config, [key for key in config if key != "hydra"]), train=train)
        except TwinclockError as error:
            say(str(error), getattr(error, "details", ""))
            status = 1
    return _read_run(overrides, status, output.getvalue(), folder if (folder / "summary.json").exists() else None)


def _read_run(arguments: Sequence[str], status: int, output: str, folder: Path | None) -> Run:
    summary = {} if folder is None else json.loads((folder / "summary.json").read_text())
    return Run(arguments, status, output, folder, summary)


def _list_folders(directory: Path) -> set[Path]:
    return {file.parent for file in directory.glob("runs/[0-9]*/*/summary.json")}
