"""Turns the snapshots of an execution into the run's models."""

from harness.runner.evaluation.snapshots import Evaluator, group_by_point, join_snapshots


def average_snapshots(observations, num_workers):
    """Return the snapshots of the run's model, and the consensus distance of the workers' models at each."""
    joined = [join_snapshots(point) for point in group_by_point(observations, num_workers)]
    return [model for model, _ in joined], [spread for _, spread in joined]


def restore_models(problem, seed, observations):
    """Yield the result of `Evaluator.models` for each snapshot."""
    return map(Evaluator(problem, seed).models, observations)
