"""Tries a `collate_fn` on one sample only before a training that may pass it one."""

from algorithms.parts.step.gradient import GradientAlgorithm
from harness.problems.single_samples import try_single_sample
from harness.runner.setup import Setup
from harness.sampling.policies import Partitioned


def try_single_sample_if_needed(setup: Setup) -> None:
    """Find out whether the problem takes one sample, unless that is known already or makes no difference."""
    problem = setup.problem
    if problem._has_collate_fn and _may_pass_one_sample(setup):
        try_single_sample(problem)


def _may_pass_one_sample(setup: Setup) -> bool:
    """Return whether a forward pass may get one sample. The answer is yes if the sizes of the batches are not known."""
    algorithm = setup.algorithm
    if not isinstance(algorithm, GradientAlgorithm) or algorithm.takes == "own":
        return True
    if not isinstance(setup.data, Partitioned) or setup.problem.minibatch_size == 1:  # the latter is evaluation's
        return True
    batch_size = algorithm.count_batch_samples(setup.problem)
    step_samples = setup.step_samples
    sizes = [batch_size]
    if left_over := setup.budget_samples % step_samples:  # the workers divide these samples in the last step
        sizes.append(left_over * batch_size // step_samples)
    if not algorithm.synchronous and setup.problem.num_samples % batch_size:  # the end of an epoch may cut a batch
        return True
    return min(sizes) < 2 * algorithm.accumulate * algorithm.known_settings.micro_batches
