"""Lets the algorithm and the problem replace defaults, so that any two options train together."""

from pathlib import Path

from harness.data_files.unpacking import SUFFIXES
from harness.problems.hints import get_hints
from harness.runner.defaults.keys import replace_setting_
from harness.runner.setup import Setup
from harness.settings.defaults import OWN_DATA_MARK, Defaults
from harness.settings.users_files import list_values

PATH = "problem.path"
TEST_PATH = "problem.test_path"


def drop_foreign_test_file_(defaults: Defaults, setup: Setup) -> Setup:
    """Leave out the test file of one of our presets, if the run does not train on that preset's training file."""
    if not defaults.has(TEST_PATH) or defaults.sweep_predates(OWN_DATA_MARK):
        return setup
    test_path = defaults.config.problem.test_path
    if test_path is None:
        return setup
    file = Path(str(defaults.config.problem.path))
    name = file.stem if file.suffix in SUFFIXES else file.name
    if name == defaults.find_our_value(PATH):  # the run trains on the preset's own file
        return setup
    return replace_setting_(defaults, setup, TEST_PATH, None, f"{test_path} belongs to another training file")


def follow_suggestions_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace the defaults for which the algorithm or the problem suggests other values."""
    for key, value, reason in [*setup.algorithm.suggest_defaults(setup.problem), *setup.problem.suggest_defaults()]:
        if defaults.has(key):
            setup = replace_setting_(defaults, setup, key, value, reason)
    return setup


def follow_hints_(defaults: Defaults, setup: Setup) -> Setup:
    """Apply the problem's `training_hints` for the run's algorithm, and for the option in conf/ that it extends."""
    by_option = get_hints(setup.problem).algorithms or {}
    for option in (defaults.choices["algorithm"], defaults.find_our_option("algorithm")):
        for name, value in list_values(by_option.get(option or "", {}), ""):
            key = f"algorithm.{name}"
            is_chosen = defaults.is_chosen(f"problem.training_hints.algorithms.{option}.{name}")  # a user's hint
            # Our own hints give way to a user's rate or batch size in the problem, and a user's hints do not.
            may_replace = defaults.is_unwritten(key) if is_chosen else defaults.has(key)
            # The rates were measured with the algorithm's usual optimizer.
            if not may_replace or (key.endswith(".learning_rate") and not defaults.has_usual_optimizer()):
                continue
            setup = replace_setting_(defaults, setup, key, value, "that suits the algorithm on this problem")
            if is_chosen:
                del defaults.notes[key]  # a preset or a user has chosen the value, so the run's name shows it
    return setup
