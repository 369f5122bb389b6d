"""Finds the default problem of an algorithm, while Hydra composes a run. It imports nothing heavy.

An algorithm that cannot train the usual problem says so in a comment of its file, which holds for the options that
extend the file too:

    # default problem: digits_mlp, since a linear model has no layers to split
"""

import re
from contextlib import suppress

from harness.settings.folders import CONF
from harness.settings.hydra_cache import list_read_files

USUAL_PROBLEM = "logistic_regression"
_DECLARATION = re.compile(rb"^# default problem: (\w+)", re.MULTILINE)


def problem_for(algorithm: str) -> str:
    """Return the default problem of an algorithm.

    >>> problem_for("pipeline"), problem_for("my_algorithm")
    ('digits_mlp', 'logistic_regression')
    """
    contents = list_read_files("algorithm")
    with suppress(OSError, ValueError):  # the option is the user's
        contents.append((CONF / "algorithm" / f"{algorithm}.yaml").read_bytes())
    for content in contents:
        if declaration := _DECLARATION.search(content):
            return declaration[1].decode()
    return USUAL_PROBLEM
