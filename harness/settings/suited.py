"""Reads conf/suited.yaml, which says how defaults give way. It imports nothing heavy."""

import functools
from typing import Any, cast

from omegaconf import OmegaConf

from harness.settings.folders import CONF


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
