"""The settings that several rules read, and the function by which a rule replaces a setting."""

import re
from dataclasses import replace
from typing import Any

from harness.runner.setup import Setup
from harness.settings.build import build
from harness.settings.defaults import Defaults
from harness.settings.fake_problem import built_problem

RATE = "algorithm.learning_rate"
BATCH = "algorithm.batch_size"
OPTIMIZER = "algorithm.optimizer"
EPOCHS = "budget.epochs"
UNTIL_TARGET = "budget.until_target"
METRIC = "target.metric"
SGD_RATE = "problem.minibatch_learning_rate"
# By these interpolations an algorithm's file asks for the problem's values.
SAMPLE_RATE = "${problem.learning_rate}"
BATCH_RATE = "${problem.minibatch_learning_rate}"
PROBLEMS_BATCH = "${problem.minibatch_size}"


def is_referred_to(defaults: Defaults, key: str) -> bool:
    """Return whether a setting of the algorithm or the problem is computed from the setting `key`."""
    group, _, name = key.partition(".")
    reference = re.compile(rf"\$\{{({group}\.|\.+){name}\}}")  # ${algorithm.learning_rate}, or ${..learning_rate}
    return any(reference.search(str(defaults.config[part])) for part in ("algorithm", "problem"))


def replace_setting_(defaults: Defaults, setup: Setup, key: str, value: Any, reason: str) -> Setup:
    """Replace any setting in the configuration, and return the setup for the later rules.

    That setup has the new value of an algorithm, a problem, hardware or a data policy. All other parts get theirs after
    the last rule, when the whole setup is built again.
    """
    if not defaults.replace_(key, value, reason):
        return setup
    group = key.partition(".")[0]
    if group == "algorithm":
        return rebuild_group(defaults, setup, group)
    if group in ("hardware", "data"):
        setup = rebuild_group(defaults, setup, group)
    return rebuild_group(defaults, setup, "problem")  # its file may refer to any other setting, such as the seed


def rebuild_group(defaults: Defaults, setup: Setup, group: str) -> Setup:
    """Return the setup with one of its components, such as the algorithm, as the configuration now describes it."""
    if group != "problem":
        return replace(setup, **{group: build(defaults.config[group], group)})
    problem = built_problem(defaults.config.problem).starting_from(setup.settings.weights.file)
    return replace(setup, problem=problem.with_findings(setup.problem.findings()))
