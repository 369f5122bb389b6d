"""Suggests a problem or a run with which an algorithm was measured to gain, which means to beat its baseline.

The default problems train in seconds, and so their steps are too short for most parallel algorithms to gain.
`python -m experiments.benchmarks.defaults first_runs` measures each algorithm on both problems.
In this file, `throughput` is the run's throughput divided by that of its baseline.
"""

from algorithms.hogwild import Hogwild
from harness.runner.advice.remedies import REPLICAS, count_sockets, suggest_local_data
from harness.runner.baselines.setups import FOUND
from harness.runner.defaults.notes import has_default_problem
from harness.runner.setup import Setup

# Each pair has the settings to type, and the reason.
MORE_COMPUTE = ("problem=mnist1d", "its steps compute much longer, so communication and overhead weigh less")
MORE_ROWS = ("problem=word2vec", "its updates compute longer, and seldom write to the same cache lines")
# These options gain on one of the two problems. The README and docs/reference/measurements.md have their speedups.
GAINING = ("all_reduce", "ddp", "fsdp", "gossip", "hogwild", "local_sgd", "parameter_server")
SLOWEST = 0.15  # mnist1d raises a speedup about sixfold, so a run with less of the baseline's throughput still loses
UNMERGED_SAMPLES = 2**18  # if all workers together take more samples between two merges, the run needs more epochs
_PROBLEM_SPECIFIC_SETTINGS = ("target", "algorithm.learning_rate", "replay", "weights", "timed_as")


def choose_better_problem(setup: Setup) -> tuple[str, str] | None:
    """Return the settings of a problem on which a run's algorithm was measured to gain, and the reason; else None."""
    algorithm = setup.algorithm
    has_lock = isinstance(algorithm, Hogwild) and algorithm.locking != "none"
    if has_lock or setup.choices["algorithm"] not in GAINING:
        return None
    return MORE_ROWS if _has_shared_kernel(setup) else MORE_COMPUTE


def can_replace_problem(setup: Setup) -> bool:
    """Return whether the user has chosen neither the problem nor settings that belong to it."""
    finds_baseline = setup.settings.baseline in (*FOUND, "tuned")  # the other values are "none" and the id of a run
    if not has_default_problem(setup) or not finds_baseline:
        return False
    overrides = setup.invocation.overrides
    return not any(override.lstrip("+~").startswith(_PROBLEM_SPECIFIC_SETTINGS) for override in overrides)


def describe_better_problem(setup: Setup, throughput: float) -> str:
    """Return the summary's line `better` for a slow run; "" if no problem is known on which such a run gains."""
    better = choose_better_problem(setup)
    if better is None or not can_replace_problem(setup) or not _can_gain(setup, throughput):
        return ""
    settings, reason = better
    return f"{settings} suits this algorithm better: {reason}"


def suggest_gaining_run(setup: Setup, throughput: float) -> list[str]:
    """Return the overrides for a similar run that was measured to gain, mostly on another problem; else [].

    If an algorithm gains on no problem, a related one that gains is suggested, if there is one.
    """
    if not _can_gain(setup, throughput):
        return []
    replica_overrides = _suggest_socket_replicas(setup)
    if replica_overrides:
        return replica_overrides
    better = choose_better_problem(setup)
    if better:
        problem_override, _reason = better
        return [problem_override]
    if setup.algorithm.splits_model:
        return ["algorithm=all_reduce", MORE_COMPUTE[0]]
    if _has_shared_kernel(setup) and not setup.algorithm.is_sgd:
        return ["algorithm=hogwild", MORE_ROWS[0]]
    return []


def _has_shared_kernel(setup: Setup) -> bool:
    """Return whether the workers update a shared model in a native kernel: a compiled loop that releases the GIL."""
    return setup.algorithm.needs_shared_memory and setup.algorithm.releases_gil(setup.problem)


def _can_gain(setup: Setup, throughput: float) -> bool:
    """Return whether the hardware lets another problem gain. On GPUs, mnist1d gains less than the default problem."""
    if setup.num_workers == 1 or setup.hardware.has_gpus:
        return False
    return _has_shared_kernel(setup) or throughput >= SLOWEST


def _suggest_socket_replicas(setup: Setup) -> list[str]:
    """Return the overrides for a replica and a shard per socket, if default Hogwild runs on two sockets; else [].

    With three or four replicas the loss blows up. docs/guides/hogwild.md has the speedups for 2 to 128 workers.
    """
    algorithm = setup.algorithm
    prefixes = ("algorithm.", "algorithm/", "data")
    has_changes = any(override.lstrip("+~").startswith(prefixes) for override in setup.invocation.overrides)
    if not isinstance(algorithm, Hogwild) or setup.choices["algorithm"] != "hogwild" or has_changes:
        return []
    if not algorithm.releases_gil(setup.problem) or count_sockets(setup) != REPLICAS:
        return []
    overrides = ["algorithm.sharing=replica_per_node"]
    if algorithm.merge_every * setup.num_workers > UNMERGED_SAMPLES:
        overrides.append(f"algorithm.merge_every={UNMERGED_SAMPLES // setup.num_workers}")
    return overrides + suggest_local_data(setup)
