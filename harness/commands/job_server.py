"""Starts the fork server from which sweeps, tunings and plans get the processes of their jobs.

Real workers are forked from the same server, which never runs autograd, CUDA or a user's code. This module imports
nothing heavy, so that a command can start the server first, and both import torch at the same time.
"""

import atexit
import multiprocessing
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import psutil

from hardware.real.workers.fork_server import explained, start_fork_server
from harness.errors import UserError

IMPORTED = ("harness.commands.run.start", "hardware.simulated.machine")


def start_job_server(modules: Sequence[str] = IMPORTED) -> Any:
    """Start the server unless it is running, and return the `multiprocessing` context for a `ProcessPool`."""
    atexit.unregister(_kill_job_server)  # so that repeated calls register it only once
    atexit.register(_kill_job_server)
    try:
        return start_fork_server(modules)
    except UserError:  # the server cannot have a socket, so each process has to import torch itself
        return multiprocessing.get_context("spawn")


def wait_for_job_server() -> None:
    """Wait until the server has finished its imports, which would disturb any measurement of this machine."""
    process = start_job_server().Process()  # it does nothing, but the server can fork it only after the imports
    with explained():
        process.start()
    process.join()


def _kill_job_server() -> None:
    """End the server with this process. By itself it would first finish its imports, which takes seconds."""
    for child in psutil.Process().children():
        with suppress(psutil.Error):
            if "fork_server_preload" in " ".join(child.cmdline()):
                child.kill()
