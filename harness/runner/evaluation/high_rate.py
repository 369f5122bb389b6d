"""Recognises a learning rate of SGD that was given to Adam, which moves every element by about that much.

Small models often train well at such a rate. So only a run that has missed its target gets this advice.
"""

from algorithms.parts.optimizers.built_in import Adam
from harness.problems.hints import get_hints
from harness.problems.recipe import Recipe
from harness.runner.setup import Setup

LONG_FOR_ADAM = 0.02  # the lowest rate of Adam that counts as high: at least ten times the usual one
FAR_ABOVE = 10.0  # if the problem's file has a rate for Adam, a high rate is also this many times that rate


def describe_high_rate(setup: Setup) -> str:
    """Return a sentence with a lower rate, if the user has given Adam a learning rate that suits SGD; else ""."""
    optimizer = setup.algorithm.known_settings.optimizer
    is_default = "algorithm.learning_rate" in setup.suited  # a rule for defaults has chosen it
    if not isinstance(optimizer, Adam) or is_default or "learning_rate" in setup.preflight.unused:
        return ""
    rate = setup.algorithm.learning_rate
    adams_rate = _find_adams_rate(setup)
    if rate < LONG_FOR_ADAM or (adams_rate is not None and rate < FAR_ABOVE * adams_rate):
        return ""
    fix = f"try algorithm.learning_rate={adams_rate or 1e-3:g}"
    return f"algorithm.learning_rate={rate:g} suits SGD, but is high for algorithm/optimizer=adam or adamw: {fix}"


def _find_adams_rate(setup: Setup) -> float | None:
    """Return the rate that the problem's file has for Adam, or None."""
    recipe = setup.problem.recipe
    if isinstance(recipe, Recipe) and recipe.optimizer in ("adam", "adamw"):
        return recipe.learning_rate
    return get_hints(setup.problem).find_rate("Adam")
