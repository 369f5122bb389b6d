"""Reads conf/suited.yaml, which says how defaults give way. It imports nothing heavy."""

import functools
from typing import Any, cast

from omegaconf import OmegaConf

from harness.settings.folders import CONF

SWEEP_FILE = "sweep.json"  # the file with the arguments that started a sweep
SWEEP_MARK = "defaults_give_way"  # a key of that file, which the sweeps of earlier versions lack


@functools.cache
def table() -> dict[str, Any]:
    """Return the content of conf/suited.yaml. It is cached: do not change it."""
    return cast(dict, OmegaConf.to_container(OmegaConf.load(CONF / "suited.yaml")))


def problem_for(algorithm: str) -> str:
    """Return the default problem of an algorithm.

    >>> problem_for("pipeline"), problem_for("my_algorithm")
    ('digits_mlp', 'logistic_regression')
    """
    problems = table()["problem"]
    return problems.get(str(algorithm), problems["any"])
