"""Decides whether the workers of a run read a whole stream or their own shares."""

from harness.problems.streams.part import Division
from harness.problems.streams.stream import Stream
from harness.runner.setup import Setup
from harness.sampling.local_policies import Sharded


def get_stream(setup: Setup) -> Stream | None:
    """Return the stream that a run reads; None if it reads none."""
    return None if setup.problem.is_fake else setup.problem.training_stream


def is_divided(setup: Setup) -> bool:
    """Return whether each worker reads its own share: with `data=sharded`, or if the stream has no fixed order."""
    stream = get_stream(setup)
    if stream is None or setup.data.servers():
        return False
    return isinstance(setup.data, Sharded) or stream.is_unseeded


def divide_stream(setup: Setup, loaders: int | None = None) -> Division | None:
    """Return how a run divides its stream; None if it does not.

    Args:
        loaders: replaces the run's `loader.num_workers`.
    """
    stream = get_stream(setup)
    if stream is None or not is_divided(setup):
        return None
    loaders = setup.settings.loader.num_workers if loaders is None else loaders
    return stream.divide(setup.num_workers, count_shares(setup), loaders)


def count_shares(setup: Setup) -> int:
    """Return the number of workers, or groups of them, that train on different samples."""
    return setup.preflight.batch_of(0, setup.num_workers)[1]
