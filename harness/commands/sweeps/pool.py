"""Runs many simulated jobs in parallel, for commands that need no folder or log per job."""

from collections.abc import Callable, Sequence

from rich.progress import track

from hardware.real.cores.idle_cores import choose_job_cpus
from harness.commands.job_server import start_job_server
from harness.environment.limits import count_usable_cores
from harness.environment.process_pool import ProcessPool
from harness.terminal.console import Terminal

_DIED = "a process of the sweep {}: give it fewer cores, as with `taskset -c 0`, if memory has run out"


def in_parallel[Job, Result](
    function: Callable[[Job], Result], jobs: Sequence[Job], needs_devices: bool = False
) -> list[Result]:
    """Return a function's result for each job, computed by one new process per core, with a progress bar."""
    cores = choose_job_cpus(count_usable_cores())
    context = start_job_server()
    with ProcessPool(function, cores=cores, context=context, death_message=_DIED, needs_devices=needs_devices) as pool:
        return list(track(pool.run_in_order(jobs), "runs", len(jobs), console=Terminal(stderr=True)))
