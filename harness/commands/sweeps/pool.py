"""Runs many simulated jobs in parallel, for commands that need no folder or log per job."""

import multiprocessing
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from typing import TypeVar

from rich.console import Console
from rich.progress import track

from harness.environment.system import allowed_cpus

Job = TypeVar("Job")
Result = TypeVar("Result")


def in_parallel(function: Callable[[Job], Result], jobs: Sequence[Job]) -> list[Result]:
    """Return a function's result for each job, computed by one new process per core, with a progress bar."""
    with ProcessPoolExecutor(len(allowed_cpus()), multiprocessing.get_context("spawn")) as pool:
        return list(track(pool.map(function, jobs), "runs", len(jobs), console=Console(stderr=True)))
