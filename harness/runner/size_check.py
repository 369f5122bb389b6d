"""Refuses runs whose sizes, taken together, are beyond the limits of `harness/environment/sizes.py`."""

from harness.environment import sizes
from harness.runner.setup import Setup


def check_ranks(setup: Setup) -> None:
    """Refuse more workers and servers than can be started or simulated, before anything is computed for each."""
    hardware, ranks = setup.hardware, setup.num_workers + setup.num_servers
    cause = f"hardware.num_workers={setup.num_workers}"
    if setup.num_servers > 0:
        cause += f" with {setup.num_servers:,} servers"
    sizes.RANKS.check(ranks, cause)
    if hardware.kind == "simulated" and not setup.problem.is_fake:
        sizes.SIMULATED_RANKS.check(ranks, cause, "lower it, or predict its steps with fake tensors")
    if hardware.kind == "real" and (loaders := setup.settings.loader.num_workers):
        here = 1 if hardware.joins_world else setup.num_workers
        sizes.check_on_cores(sizes.PROCESSES, here * loaders, f"loader.num_workers={loaders}", "lower it")
    if hardware.kind == "real" and not hardware.joins_world:
        fix, threads = "lower it, or simulate them with hardware=sim_ethernet", hardware.known_settings.intra_op_threads
        if not setup.algorithm.releases_gil(setup.problem):
            sizes.check_on_cores(sizes.PROCESSES, ranks, cause, fix)
        if threads > 1:
            cause += f" with hardware.intra_op_threads={threads}"
        sizes.check_on_cores(sizes.THREADS, ranks * threads, cause, fix)


def check_steps(setup: Setup) -> None:
    """Refuse too many observations, and too many micro-batches in a predicted step."""
    budget = setup.settings.budget
    if setup.problem.is_fake:
        known = setup.algorithm.known_settings
        sizes.MICRO_BATCHES.check(known.accumulate * known.micro_batches, "algorithm.accumulate")
    elif not budget.may_end_early:
        samples = round(setup.epochs * setup.problem.num_samples)
        sizes.OBSERVATIONS.check(min(budget.observations, samples), "budget.observations")
