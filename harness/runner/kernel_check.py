"""Tells whether the problem or a setting keeps an algorithm from running a native kernel."""

from dataclasses import replace
from typing import Any

from algorithms.parts.optimizers.built_in import PlainSGD
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.runner.setup import Setup


def name_kernel_obstacle(setup: Setup) -> str:
    """Return what rules out a native kernel at a batch size of 1, such as "with algorithm.autocast=bfloat16"."""
    algorithm = setup.algorithm
    if isinstance(algorithm, GradientAlgorithm):
        given = {"max_grad_norm": algorithm.max_grad_norm, "autocast": algorithm.autocast}
        causes = [f"algorithm.{name}={value}" for name, value in given.items() if value is not None]
        plain: dict[str, Any] = dict.fromkeys(given)
        optimizer = vars(algorithm).get("optimizer")
        if optimizer is not None and not optimizer.is_plain:
            causes.append("an algorithm/optimizer other than plain SGD")
            plain["optimizer"] = PlainSGD(weight_decay=0.0)
        if causes and replace(algorithm, **plain).releases_gil(setup.problem):
            return f"with {' and '.join(causes)}"
    return f"for problem={setup.choices['problem']}"
