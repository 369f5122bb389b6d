"""Names a problem on which an algorithm does better than on its default problem.

The default problems train in seconds, and so their steps are too short for most parallel algorithms to gain.
`python -m experiments.benchmarks.defaults first_runs` measures each algorithm on both problems.
"""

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
    """Return the overrides for a run on another problem that was measured to gain; [] if this run is too far from one.

    An algorithm that loses on its better problem too gives way to its relative that gains there.

    Args:
        throughput: the run's throughput over that of its baseline.
    """
    if setup.num_workers == 1 or setup.hardware.has_gpus:
        return []
    better = choose_better_problem(setup)
    if better == MORE_COMPUTE:
        relative = ["algorithm=all_reduce"] if setup.algorithm.splits_model else []
        return [*relative, MORE_COMPUTE[0]] if throughput >= SLOWEST else []
    return [MORE_ROWS[0]] if better == MORE_ROWS else ["algorithm=hogwild", MORE_ROWS[0]]
