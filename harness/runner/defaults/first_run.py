"""Keeps a run on the default problem within half a minute on two cores, since it is most users' first one."""

from algorithms.parts.federation.clients import WithClients
from harness.runner.checks.budget import why_no_early_end
from harness.runner.defaults.keys import replace_setting_
from harness.runner.defaults.notes import find_default_problem
from harness.runner.defaults.workers import CLIENTS, PARTICIPATION, lower_workers_
from harness.runner.setup import Setup
from harness.settings.default_problem import USUAL_PROBLEM
from harness.settings.defaults import Defaults

FEW_WORKERS = 4  # one core simulates all workers, and eight need up to 1.7 times the samples to the target
OBSERVATIONS = 10


def sample_few_clients_(defaults: Defaults, setup: Setup) -> Setup:
    """Sample few clients in a round on the default problem, unless the user has chosen the clients or their data."""
    algorithm = setup.algorithm
    if not (isinstance(algorithm, WithClients) and _has_usual_problem(setup)):
        return setup
    if not (defaults.has(PARTICIPATION) and defaults.has(CLIENTS) and defaults.has_usual("partition")):
        return setup
    reason = f"{FEW_WORKERS} clients in a round need fewer samples to the target"
    return replace_setting_(defaults, setup, PARTICIPATION, FEW_WORKERS / algorithm.num_clients, reason)


def simulate_few_workers_(defaults: Defaults, setup: Setup) -> Setup:
    """Simulate few workers on the default problem. A twin, whose number is null, has as many as its real run."""
    is_twin = defaults.find_our_value("hardware.num_workers") is None
    if setup.hardware.kind != "simulated" or is_twin or not _has_usual_problem(setup):
        return setup
    return lower_workers_(defaults, setup, FEW_WORKERS, "more workers take long to simulate")


def end_at_target_(defaults: Defaults, setup: Setup) -> Setup:
    """Let a run on the default problem end at its target, unless the user has chosen its budget or its target."""
    if not _has_usual_problem(setup) or setup.algorithm.compared_with != "sgd":
        return setup
    if any(map(defaults.is_typed, ("budget", "target", "problem.target_loss"))):
        return setup
    if setup.settings.target.level is None or why_no_early_end(setup):
        return setup
    setup = replace_setting_(defaults, setup, "budget.observations", OBSERVATIONS, "evaluations take long")
    return replace_setting_(defaults, setup, "budget.until_target", True, "the speedup needs no further steps")


def _has_usual_problem(setup: Setup) -> bool:
    return setup.choices["problem"] == USUAL_PROBLEM and find_default_problem(setup) is not None
