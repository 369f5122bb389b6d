"""Lowers the default learning rate of logistic regression on data for which SGD would not be stable with it."""

import math

from algorithms.base import Algorithm
from algorithms.parts.optimizers.built_in import PlainSGD
from harness.problems.base import Problem
from harness.runner.building.suiting import RATE, SGD_RATE
from harness.settings.defaults import Defaults, written

_DATA = ("path", "l2", "synthetic_features", "synthetic_nonzeros_per_sample")  # these settings decide the curvature


def suit_rate_to_data_(defaults: Defaults, algorithm: Algorithm, problem: Problem) -> None:
    """Keep a default rate of minibatch SGD below 2 / curvature, above which even full gradient steps raise the loss."""
    estimate_curvature = getattr(problem, "estimate_curvature", None)
    if estimate_curvature is None or not isinstance(algorithm.known_settings.optimizer, PlainSGD):
        return
    is_default = written(defaults.config, RATE) == f"${{{SGD_RATE}}}" and defaults.has(RATE) and defaults.has(SGD_RATE)
    if is_default and any(defaults.is_chosen(f"problem.{name}") for name in _DATA):
        curvature = estimate_curvature()
        if 2 < algorithm.learning_rate * curvature < math.inf:
            rate = 2.0 ** math.floor(math.log2(2 / curvature))
            defaults.replace_(RATE, rate, "larger steps are not stable on this data")
