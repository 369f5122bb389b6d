"""Runs a function or a command in its own process, which may fail or hang without harming this process.

The process is forked, which saves the import of torch. So this process must never initialise CUDA.
"""

import faulthandler
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from runpy import run_path

from harness.environment.parent import die_with_parent
from twinclock_imports import ROOT

LOOK_S = 0.02  # the interval at which a running process is polled
STACKS = signal.SIGURG  # asks the process for the stacks of its threads; a run does not use this signal


@dataclass(frozen=True)
class EndedProcess:
    """A process that has ended.

    Args:
        status: its exit status, or minus the signal that killed it; None if it was killed for taking too long.
        output: everything that the process and its workers have printed.
    """

    status: int | None
    output: str

    @property
    def reason(self) -> str:
        """The reason why the process failed, in one line."""
        if self.status is None:
            return "it did not end in time"
        lines = [line.strip() for line in self.output.splitlines() if line.strip()]
        errors = [line.removeprefix("error: ") for line in lines if line.startswith("error: ")]
        if errors:
            return errors[-1]
        ending = f"it was killed by signal {-self.status}" if self.status < 0 else f"exit status {self.status}"
        return f"{ending}: {lines[-1]}" if lines else ending


def isolated(
    function: Callable[[], object], log: Path, limit_s: float, meanwhile: Callable[[], object] = tuple
) -> EndedProcess:
    """Call a function in a new process, and kill the process and its workers after `limit_s` seconds.

    Args:
        log: the file for the process's output.
        meanwhile: called repeatedly while the process runs. The default, `tuple`, does nothing.
    """
    log.parent.mkdir(parents=True, exist_ok=True)
    log.write_bytes(b"")
    process = multiprocessing.get_context("fork").Process(target=_call_in_child, args=(function, log))
    process.start()
    deadline_s = time.monotonic() + limit_s
    try:
        while process.is_alive() and time.monotonic() < deadline_s:
            meanwhile()
            process.join(LOOK_S)
        if (status := process.exitcode) is None and process.pid is not None:
            os.kill(process.pid, STACKS)
            process.join(0.5)
    finally:
        process.kill()
        process.join(10.0)  # a process that hangs in the GPU's driver may never end
    return EndedProcess(status, log.read_text("utf-8", "replace"))


def run_command(
    arguments: Sequence[str], variables: Mapping[str, str], log: Path, limit_s: float, meanwhile: Callable[[], object]
) -> EndedProcess:
    """Run `twinclock run` with these arguments and further environment variables in a new process; see `isolated`."""

    def run() -> None:
        os.environ.update(variables)
        sys.argv = [os.path.join(ROOT, "run.py"), *arguments]
        run_path(sys.argv[0], run_name="__main__")

    return isolated(run, log, limit_s, meanwhile)


def _call_in_child(function: Callable[[], object], log: Path) -> None:
    die_with_parent()
    os.setsid()  # only the parent gets Ctrl-C, and it then kills this process
    descriptor = os.open(log, os.O_WRONLY | os.O_APPEND)
    for standard in (1, 2):
        os.dup2(descriptor, standard)
    sys.stdout, sys.stderr = (os.fdopen(number, "w", buffering=1, encoding="utf-8", closefd=False) for number in (1, 2))
    os.environ["COLUMNS"] = "200"
    faulthandler.enable(2)
    faulthandler.register(STACKS, 2)
    function()
