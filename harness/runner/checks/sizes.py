"""Refuses runs whose sizes, taken together, are beyond the limits of `harness/environment/sizes.py`."""

from dataclasses import replace

from harness.environment import sizes
from harness.errors import UserError
from harness.runner.setup import Setup


def check_ranks(setup: Setup) -> list[str]:
    """Refuse more workers and servers than the hardware can have, before anything is computed for each."""
    hardware = setup.hardware
    ranks = setup.num_workers + setup.num_servers
    cause = _describe_ranks(setup)
    sizes.RANKS.check(ranks, cause)
    if hardware.kind == "simulated" and setup.num_servers:
        _check_room_for_servers(setup)
    if hardware.kind == "real" and (loaders := setup.settings.loader.num_workers):
        local_workers = 1 if hardware.joins_world else setup.num_workers
        sizes.check_on_cores(sizes.PROCESSES, local_workers * loaders, f"loader.num_workers={loaders}", "lower it")
    if hardware.kind == "real" and not hardware.joins_world:
        fix = "lower it, or simulate them with hardware=sim_ethernet"
        threads = hardware.known_settings.intra_op_threads
        if not setup.algorithm.releases_gil(setup.problem):
            sizes.check_on_cores(sizes.PROCESSES, ranks, cause, fix)
        if threads > 1:
            cause += f" with hardware.intra_op_threads={threads}"
        sizes.check_on_cores(sizes.THREADS, ranks * threads, cause, fix)
    return []


def check_simulated_ranks(setup: Setup) -> list[str]:
    """Refuse more ranks than can be simulated one by one."""
    if setup.hardware.kind == "simulated":
        fix = "lower it, or predict its steps with fake tensors"
        sizes.SIMULATED_RANKS.check(setup.num_workers + setup.num_servers, _describe_ranks(setup), fix)
    return []


def _describe_ranks(setup: Setup) -> str:
    servers = f" with {setup.num_servers:,} servers" if setup.num_servers > 0 else ""
    return f"hardware.num_workers={setup.num_workers}{servers}"


def _check_room_for_servers(setup: Setup) -> None:
    """Refuse servers for which the workers leave no place. The hardware's own refusal would count them as workers."""
    if _has_room(setup, setup.num_workers):
        return
    most = next((number for number in range(setup.num_workers - 1, 0, -1) if _has_room(setup, number)), None)
    servers = f"{setup.num_servers} server{'s' if setup.num_servers > 1 else ''}"
    lacks = f"leaves no core of hardware={setup.choices['hardware']} for {servers}"
    fix = f"set hardware.num_workers={most}, or use hardware=sim_ethernet" if most else "use hardware=sim_ethernet"
    raise UserError(f"hardware.num_workers={setup.num_workers} {lacks}: {fix}", "hardware.num_workers")


def _has_room(setup: Setup, num_workers: int) -> bool:
    try:
        replace(setup.hardware, num_workers=num_workers + setup.num_servers)  # building it checks its size
    except UserError as error:
        if error.field != "hardware.num_workers":
            raise
        return False
    return True


def check_steps(setup: Setup) -> list[str]:
    """Refuse a `budget.observations` that would give the run's history too many rows."""
    budget = setup.settings.budget
    if budget.has_even_rows:
        samples = round(setup.epochs * setup.problem.num_samples)
        sizes.OBSERVATIONS.check(min(budget.observations, samples), "budget.observations")
    return []
