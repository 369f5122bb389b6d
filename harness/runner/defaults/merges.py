"""Lets the replicas of a shared model merge so often that the sum of their changes stays stable.

Between two merges each replica corrects the same error, and the merges add up all these corrections. Two of them
overshoot by at most the error itself. More of them make it grow, unless each is small.
"""

from contextlib import suppress

from algorithms.parts.shared_memory.shared_model import SharedModelAlgorithm
from harness.errors import UserError
from harness.problems.hints import get_hints
from harness.runner.defaults.keys import replace_setting_
from harness.runner.identity import count_sockets
from harness.runner.setup import Setup
from harness.settings.defaults import Defaults

MERGE_EVERY = "algorithm.merge_every"
STABLE_REPLICAS = 2
# A replica of logistic_regression, svm or word2vec is stable if it misses at most this many samples between two merges.
UNMERGED_SAMPLES = 2048


def choose_merge_interval_(defaults: Defaults, setup: Setup) -> Setup:
    """Lower the default of `algorithm.merge_every`, if the summed changes of the replicas would overshoot."""
    algorithm = setup.algorithm
    if not isinstance(algorithm, SharedModelAlgorithm) or algorithm.merge == "average" or not defaults.has(MERGE_EVERY):
        return setup
    num_replicas = _count_replicas(setup, algorithm)
    hinted = get_hints(setup.problem).unmerged_samples
    if num_replicas == 1 or (hinted is None and num_replicas <= STABLE_REPLICAS):
        return setup
    interval = max(1, (hinted or UNMERGED_SAMPLES) // (setup.num_workers - 1))
    if interval >= algorithm.merge_every:
        return setup
    reason = f"the summed changes of {num_replicas} replicas overshoot if they are merged less often"
    return replace_setting_(defaults, setup, MERGE_EVERY, interval, reason)


def _count_replicas(setup: Setup, algorithm: SharedModelAlgorithm) -> int:
    """Return the number of replicas that have workers. A shared model counts as one."""
    if algorithm.sharing in ("replica_per_worker", "hot_replica"):
        return setup.num_workers
    if algorithm.sharing == "replica_per_node":
        with suppress(UserError):  # the checks report workers that do not fit the machine
            return min(count_sockets(setup), setup.num_workers)
    return 1
