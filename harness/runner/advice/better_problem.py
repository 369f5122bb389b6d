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
