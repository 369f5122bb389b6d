"""Names a problem on which an algorithm does better than on its default problem, and a run that gains.

The default problems train in seconds, and so their steps are too short for most parallel algorithms to gain.
`python -m experiments.benchmarks.defaults first_runs` measures each algorithm on both problems.
"""

from algorithms.hogwild import Hogwild
from hardware.real.machine import RealMachine
from harness.runner.advice.remedies import REPLICAS
from harness.runner.baselines.setups import FOUND
from harness.runner.defaults.notes import has_default_problem
from harness.runner.setup import Setup
from harness.settings.default_problem import USUAL_PROBLEM

# Each has the settings to type, and the reason.
MORE_COMPUTE = ("problem=mnist1d", "its steps compute much longer, so communication and overhead weigh less")
MORE_ROWS = ("problem=word2vec", "its updates compute longer, and seldom write to the same cache lines")
UNIFORM_FEATURES = (
    "problem.synthetic_popularity=uniform budget.until_target=true",
    "with no frequent features, updates seldom write to the same cache lines",
)
SLOWEST = 0.15  # mnist1d raises a speedup about sixfold, so a run with less of the baseline's throughput still loses
UNMERGED_SAMPLES = 2**18  # if all workers together take more samples between two merges, the run needs more epochs
_OF_ONE_PROBLEM = ("target", "algorithm.learning_rate", "replay", "weights", "timed_as")  # these suit no other problem


def choose_better_problem(setup: Setup) -> tuple[str, str]:
    """Return the settings of a problem that suits a run's algorithm, and the reason."""
    algorithm = setup.algorithm
    if not (algorithm.needs_shared_memory and algorithm.releases_gil(setup.problem)):
        return MORE_COMPUTE
    if algorithm.is_sgd:
        return MORE_ROWS
    return UNIFORM_FEATURES  # other update rules have native kernels only for linear models


def describe_better_problem(setup: Setup) -> str:
    """Return the line `better` for a slow run; "" if the user has chosen the problem, or settings that belong to it."""
    if not has_default_problem(setup) or setup.settings.baseline not in (*FOUND, "tuned"):
        return ""
    if any(override.lstrip("+~").startswith(_OF_ONE_PROBLEM) for override in setup.invocation.overrides):
        return ""
    if setup.hardware.has_gpus and setup.choices["problem"] == USUAL_PROBLEM:
        return ""  # on GPUs, mnist1d gains less than logistic regression does
    settings, reason = choose_better_problem(setup)
    return f"{settings} suits this algorithm better: {reason}"


def suggest_gaining_run(setup: Setup, throughput: float) -> list[str]:
    """Return the overrides for a run that was measured to gain, mostly on another problem; [] if none is near.

    An algorithm that loses on its better problem too gives way to its relative that gains there.

    Args:
        throughput: the run's throughput over that of its baseline.
    """
    if setup.num_workers == 1 or setup.hardware.has_gpus:
        return []
    replicas = _suggest_socket_replicas(setup)
    if replicas:
        return replicas
    better = choose_better_problem(setup)
    if better == MORE_COMPUTE:
        relative = ["algorithm=all_reduce"] if setup.algorithm.splits_model else []
        return [*relative, MORE_COMPUTE[0]] if throughput >= SLOWEST else []
    return [MORE_ROWS[0]] if better == MORE_ROWS else ["algorithm=hogwild", MORE_ROWS[0]]


def _suggest_socket_replicas(setup: Setup) -> list[str]:
    """Return the overrides for a replica on each of two sockets, if the run is Hogwild with its defaults; else [].

    Three or four replicas blow up. docs/guides/numa.md has the speedups for 2 to 128 workers.
    """
    algorithm = setup.algorithm
    changes = ("algorithm.", "algorithm/", "data")
    has_changes = any(override.lstrip("+~").startswith(changes) for override in setup.invocation.overrides)
    if not isinstance(algorithm, Hogwild) or setup.choices["algorithm"] != "hogwild" or has_changes:
        return []
    if not algorithm.releases_gil(setup.problem) or _count_sockets(setup) != REPLICAS:
        return []
    overrides = ["algorithm.sharing=replica_per_node"]
    if algorithm.merge_every * setup.num_workers > UNMERGED_SAMPLES:
        overrides.append(f"algorithm.merge_every={UNMERGED_SAMPLES // setup.num_workers}")
    return overrides


def _count_sockets(setup: Setup) -> int:
    machine = setup.machine
    if isinstance(machine, RealMachine):
        return machine.count_sockets()
    memory = getattr(machine, "memory", None)
    return memory.num_sockets(setup.num_workers) if memory else 1
