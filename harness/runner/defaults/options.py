"""Lets the algorithm and the problem replace defaults, so that any two options train together."""

from harness.problems.hints import Suggestion, get_hints
from harness.runner.defaults.keys import replace_setting_
from harness.runner.setup import Setup
from harness.settings.defaults import Defaults
from harness.settings.users_files import list_values


def follow_suggestions_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace the defaults for which the algorithm or the problem suggests other values."""
    suggestions = [*setup.algorithm.suggest_defaults(setup.problem), *setup.problem.suggest_defaults()]
    return _replace_defaults_(defaults, setup, suggestions)


def follow_hints_(defaults: Defaults, setup: Setup) -> Setup:
    """Give the algorithm the settings that the problem's file has for its option, or for the option that it extends."""
    by_option = get_hints(setup.problem).algorithms or {}
    settings = by_option.get(defaults.find_our_option("algorithm") or "", {})
    settings = settings | by_option.get(defaults.choices["algorithm"], {})
    suggestions = []
    for key, value in list_values(settings, "algorithm"):
        # The rates were measured with the algorithm's usual optimizer.
        if not key.endswith(".learning_rate") or defaults.has_usual_optimizer():
            suggestions.append(Suggestion(key, value, "that suits the algorithm on this problem"))
    return _replace_defaults_(defaults, setup, suggestions)


def _replace_defaults_(defaults: Defaults, setup: Setup, suggestions: list[Suggestion]) -> Setup:
    for key, value, reason in suggestions:
        if defaults.has(key):
            setup = replace_setting_(defaults, setup, key, value, reason)
    return setup
