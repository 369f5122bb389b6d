"""Lets the algorithm and the problem replace defaults, so that any two options train together."""

import re
from dataclasses import replace
from pathlib import Path

from harness.data_files.datasets import locate
from harness.data_files.unpacking import SUFFIXES
from harness.problems.hints import get_hints
from harness.runner.defaults.keys import replace_setting_
from harness.runner.setup import Setup
from harness.settings.defaults import ABSENT, Defaults
from harness.settings.users_files import list_values

PATH = "problem.path"
TEST_PATH = "problem.test_path"
TARGET_LOSS = "problem.target_loss"
_NOISES = (
    "noise",
    "label_noise",
    "synthetic_noise",
    "synthetic_label_noise",
)  # these decide the least loss
# People and their browsers add these to the name of a training file: a word for its use, a suffix of its format or its
# compression, and the number of a repeated download.
_ADDITIONS = (r"[._-](tr|train|training)", r"\.(txt|text|dat|data|libsvm|svm|svmlight)", r" ?\(\d+\)", r"\.\d")


def drop_foreign_test_file_(defaults: Defaults, setup: Setup) -> Setup:
    """Leave out the test file of one of our presets, if the run does not train on that preset's training file."""
    if not defaults.has(TEST_PATH):
        return setup
    test_path = defaults.config.problem.test_path
    if test_path is None:
        return setup
    file = Path(str(defaults.config.problem.path))
    name = file.stem if file.suffix in SUFFIXES else file.name  # the name without a suffix of compression
    published_name = defaults.find_our_value(PATH)
    if name == published_name:  # the run trains on the preset's own file
        return setup
    if not _is_saved_name(file.name, str(published_name)):
        return replace_setting_(defaults, setup, TEST_PATH, None, f"{test_path} belongs to another training file")
    if defaults.config.problem.get("download") or locate(test_path).is_file():
        return setup
    for neighbor in sorted(locate(str(file)).parent.glob(f"{test_path}*")):
        if _is_saved_name(neighbor.name, test_path):
            return replace_setting_(defaults, setup, TEST_PATH, str(neighbor), "it lies beside the training file")
    return replace_setting_(defaults, setup, TEST_PATH, None, f"{test_path} was not found")


def drop_foreign_target_(defaults: Defaults, setup: Setup) -> Setup:
    """Leave out the target of one of our problems, if the run has another file, or generated data with other noise.

    Generated data of another size keep the target, since their least loss is about the same.
    """
    target = setup.settings.target
    is_default = target.setting == "target.loss" and defaults.has("target.loss") and defaults.has(TARGET_LOSS)
    if not is_default or target.loss is None or not (_has_other_file(defaults, setup) or _has_other_noise(defaults)):
        return setup
    setup = replace_setting_(defaults, setup, TARGET_LOSS, None, f"{target.loss:g} was chosen for other data")
    return replace(setup, settings=replace(setup.settings, target=replace(target, loss=None)))


def _has_other_file(defaults: Defaults, setup: Setup) -> bool:
    """Return whether `problem.path` names other data than it does in our file of the problem."""
    published_path = defaults.find_our_value(PATH)
    path = defaults.config.problem.get("path")
    if published_path is ABSENT or path == published_path:
        return False
    if published_path is None or path is None:  # one of the two is generated
        return True
    file = Path(str(path))
    folder_name = get_hints(setup.problem).torchvision_name
    if folder_name and (folder_name in file.parts or (locate(str(path)) / folder_name).is_dir()):
        return False  # the path is torchvision's folder of these images, or its root
    return not _is_saved_name(file.name, Path(published_path).name.removesuffix(".txt"))


def _has_other_noise(defaults: Defaults) -> bool:
    for name in _NOISES:
        our_noise = defaults.find_our_value(f"problem.{name}")
        if our_noise is not ABSENT and defaults.config.problem.get(name) != our_noise:
            return True
    return False


def _is_saved_name(name: str, published_name: str) -> bool:
    """Return whether a file has a name under which people save a published file."""
    addition = "|".join([*_ADDITIONS, *map(re.escape, SUFFIXES)])
    return re.fullmatch(f"{re.escape(published_name)}({addition})*", name, re.IGNORECASE) is not None


def follow_suggestions_(defaults: Defaults, setup: Setup) -> Setup:
    """Replace the defaults for which the algorithm or the problem suggests other values."""
    for key, value, reason in [*setup.algorithm.suggest_defaults(setup.problem), *setup.problem.suggest_defaults()]:
        if defaults.has(key):
            setup = replace_setting_(defaults, setup, key, value, reason)
    return setup


def follow_hints_(defaults: Defaults, setup: Setup) -> Setup:
    """Apply the problem's `training_hints` for the run's algorithm, and for the algorithm in conf/ that it extends."""
    hints_by_algorithm = get_hints(setup.problem).algorithms or {}
    for algorithm_name in (defaults.choices["algorithm"], defaults.find_our_option("algorithm")):
        for name, value in list_values(hints_by_algorithm.get(algorithm_name or "", {}), ""):
            key = f"algorithm.{name}"
            is_users_hint = defaults.is_chosen(f"problem.training_hints.algorithms.{algorithm_name}.{name}")
            # A default may refer to the problem's rate or batch size. If the user has set that, only a user's hint
            # may replace the default: `is_unwritten` is still true then, and `has` is false.
            may_replace = defaults.is_unwritten(key) if is_users_hint else defaults.has(key)
            # A hinted rate was measured with the algorithm's usual optimizer, so it is skipped for any other.
            if not may_replace or (key.endswith(".learning_rate") and not defaults.has_usual_optimizer()):
                continue
            setup = replace_setting_(defaults, setup, key, value, "that suits the algorithm on this problem")
            if is_users_hint:
                del defaults.notes[key]  # without a note the value counts as chosen, so the run's name shows it
    return setup
