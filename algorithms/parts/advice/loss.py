"""Suggests settings for a run whose loss rises, or falls too slowly."""

from functools import singledispatch
from typing import Any, cast

from algorithms.base import Algorithm
from algorithms.earlier import EarlierHooks, overrides
from algorithms.hyperparameter_search import HyperparameterSearch
from algorithms.parts.shared_memory.shared_model import SharedModelAlgorithm


def steadier(algorithm: Algorithm) -> list[str]:
    """Return settings that may keep the loss from rising, as command-line overrides, the most promising first."""
    return cast(Any, algorithm).steadies() if overrides(algorithm, "steadies") else steadier_settings(algorithm)


def smallest_batch(algorithm: Algorithm) -> int:
    """Return the smallest `batch_size` that the other settings allow: a sample for each micro-batch."""
    return algorithm.least_batch if overrides(algorithm, "least_batch") else algorithm.known_settings.micro_batches


@singledispatch
def steadier_settings(algorithm: EarlierHooks) -> list[str]:
    """Return a smaller learning rate, and further settings that some algorithms have."""
    assert isinstance(algorithm, Algorithm)
    return [f"algorithm.learning_rate={algorithm.learning_rate / 4:.3g}"]


@steadier_settings.register
def _(algorithm: SharedModelAlgorithm) -> list[str]:
    smaller_rate = steadier_settings.dispatch(Algorithm)(algorithm)
    if algorithm.sharing == "shared" or algorithm.merge == "average":
        return smaller_rate
    # merging sums the replicas' changes, so the model moves by the steps of all replicas at once
    average = [] if algorithm.why_summed else ["algorithm.merge=average"]
    return [*average, "a smaller algorithm.merge_every", *smaller_rate]


@steadier_settings.register
def _(algorithm: HyperparameterSearch) -> list[str]:
    searched = algorithm.space.get("learning_rate")
    if not searched:
        return steadier_settings.dispatch(Algorithm)(algorithm)
    return [f"smaller learning rates in algorithm.space.learning_rate='{searched}'"]
