"""Reads the options in conf/ and the values that their types allow, and makes problems tiny."""

import functools
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

from hydra.utils import get_class

from harness.settings.folders import CONF
from harness.settings.options import plain

Settings = dict[str, Any]  # each item is the override `key=value`

INPUTS = Path(__file__).with_name("inputs")
OWN = "tests.combinations.own_problems"
SPARSE = {"synthetic_samples": 59, "synthetic_features": 24, "synthetic_nonzeros_per_sample": 5, "l2": 0.01}
IMAGES = {"test_fraction": 0.97, "evaluated_samples": 64}
TINY = {  # Each has about 50 training samples, and `train/loss` covers all of them.
    "least_squares": {"samples": 53, "features": 6, "condition": 3.0, "minibatch_learning_rate": 0.05},
    "logistic_regression": SPARSE | {"minibatch_learning_rate": 1.0},
    "svm": SPARSE | {"minibatch_learning_rate": 0.3},
    "matrix_completion": {
        "synthetic_users": 14,
        "synthetic_items": 13,
        "synthetic_ratings": 60,
        "synthetic_rank": 2,
        "rank": 3,
        "minibatch_learning_rate": 0.2,
    },
    "digits_mlp": {"test_fraction": 0.97, "hidden_sizes": "[12,12,12]"},
    "mnist1d": {"samples": 53, "test_samples": 10, "channels": 4, "minibatch_learning_rate": 0.01},
    "cnn": IMAGES | {"channels": 2, "hidden": 12, "minibatch_learning_rate": 0.05},
    "resnet20": IMAGES | {"channels": 2, "blocks": 1, "groups": 2, "minibatch_learning_rate": 0.05},
    "transformer": {"synthetic_characters": 480, "width": 16, "hidden": 16, "context": 8, "heads": 4},
    # A searched rate depends on the target, which a draw's twin changes. So these problems give their rates.
    "table": {
        "path": INPUTS / "table.csv",
        "label": "kind",
        "user": "owner",
        "hidden_sizes": "[12,12,12]",
        "minibatch_learning_rate": 0.05,
    },
    "custom": {
        "minibatch_learning_rate": 0.1,
        "model": f"{{_target_:{OWN}.build_nested}}",
        "dataset": f"{{_target_:{OWN}.make_dataset}}",
        "loss": "{_target_:torch.nn.CrossEntropyLoss}",
        "user": 2,
    },
}


def list_options(group: str) -> list[str]:
    """Return the names of a group's options."""
    return sorted(path.stem for path in (CONF / group).glob("*.yaml"))


@functools.cache
def read_option(group: str, option: str) -> Settings:
    """Return an option's settings, with those that it inherits. The key `defaults` maps its parts to their options."""
    own = plain(CONF / group / f"{option}.yaml")
    settings: Settings = {}
    parts: Settings = {}
    for entry in own.get("defaults", []):
        if isinstance(entry, dict):
            parts |= {key.split()[-1]: value for key, value in entry.items()}
        elif entry in list_options(group):
            settings |= read_option(group, entry)
            parts |= settings["defaults"]
    return settings | own | {"defaults": parts}


def find_class(group: str, option: str) -> Any:
    """Return the class of an option."""
    return get_class(read_option(group, option)["_target_"])


def shrink_problem(problem: str) -> Settings:
    """Return the settings that make a problem tiny."""
    return {f"problem.{key}": value for key, value in (TINY.get(problem, {}) | {"minibatch_size": 4}).items()}


def is_simulated(hardware: str) -> bool:
    """Return whether a hardware option has a virtual clock."""
    return find_class("hardware", hardware).kind == "simulated"


def list_values(hint: Any) -> Iterator[Any]:
    """Yield the values of a switch or a choice; other types have none."""
    if hint is bool:
        yield from (False, True)
    elif get_origin(hint) is Literal:
        yield from get_args(hint)
    elif get_origin(hint) not in (list, dict, tuple):
        for member in get_args(hint):
            yield from list_values(member)


def format_overrides(settings: Settings) -> list[str]:
    """Return settings as the words of a command line."""
    return [f"{key}={str(value).lower() if isinstance(value, bool) else value}" for key, value in settings.items()]
