"""Finds the default problem of a command, while Hydra composes a run. It imports nothing heavy.

The default is `mnist1d`, on which parallel training gains. A command gets `logistic_regression` instead if it has a
setting for a native kernel, or a setting that only this problem has. An algorithm that cannot train both names its
problems in a comment of its file, which holds for the options that extend the file too:

    # default problem: mnist1d or digits_mlp, since a linear model has no layers to split
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from harness.settings.folders import CONF

USUAL_PROBLEM = "mnist1d"
KERNEL_PROBLEM = "logistic_regression"
LAYERED_PROBLEM = "digits_mlp"
_DECLARATION = re.compile(rb"^# default problem: (\w+(?: or \w+)*)(?:, since (.*))?", re.MULTILINE)
_SINGLE_SAMPLES = re.compile(rb"^batch_size: 1\b", re.MULTILINE)  # such an algorithm runs the problem's native kernel
# These settings count with any value, so that all jobs of a sweep over one of them train the same problem.
_KERNEL_KEYS = {f"algorithm.{name}" for name in ("locking", "sharing", "layout", "precision", "gradient_delay_s")}
_KERNEL_OVERRIDES = {"algorithm.batch_size=1", "data.order=permuted"}
_KERNEL_OVERRIDES |= {"data=sharded_per_node", "data=replicated_per_node"}


class DefaultProblem(NamedTuple):
    """The problem of a command that names none.

    Args:
        reason: why it is not the usual problem; "" if it is.
    """

    name: str
    reason: str = ""


def choose_default_problem(
    algorithm: str, overrides: Iterable[str] = (), files: Sequence[bytes] = ()
) -> DefaultProblem:
    """Return the default problem of an algorithm with some overrides.

    Args:
        files: the contents of the algorithm's files. Those of an option in conf/ may be left out.

    >>> choose_default_problem("pipeline").name, choose_default_problem("hogwild", ["algorithm.locking=atomic"]).name
    ('mnist1d', 'logistic_regression')
    """
    files = _add_our_file(algorithm, files)
    (first, *others), reason = _read_declaration(files)
    has_kernel = any(map(_SINGLE_SAMPLES.search, files))
    for setting in select_deciding_settings(overrides):
        group, _, name = setting.partition(".")
        for other in others:
            if group != "problem" and has_kernel and other == KERNEL_PROBLEM:
                return DefaultProblem(other, f"{setting} is meant for a native kernel, which {first} lacks")
            if group == "problem" and _has_setting(other, name) and not _has_setting(first, name):
                return DefaultProblem(other, f"{first} has no setting {setting}")
    return DefaultProblem(first, "" if first == USUAL_PROBLEM else reason)


def list_default_problems(algorithm: str) -> list[str]:
    """Return the problems that an algorithm of conf/ can get by default."""
    return _read_declaration(_add_our_file(algorithm, ()))[0]


def select_deciding_settings(overrides: Iterable[str]) -> tuple[str, ...]:
    """Return the parts of some overrides that may decide the default problem.

    >>> select_deciding_settings(["seed=1", "algorithm.locking=atomic", "++problem.recipe.epochs=2"])
    ('algorithm.locking', 'problem.recipe')
    """
    settings = []
    for override in overrides:
        override = override.lstrip("+~")
        key = override.partition("=")[0]
        if override in _KERNEL_OVERRIDES:
            settings.append(override)
        elif key in _KERNEL_KEYS or key.startswith("problem."):
            settings.append(".".join(key.split(".")[:2]))
    return tuple(settings)


def _add_our_file(algorithm: str, files: Sequence[bytes]) -> Sequence[bytes]:
    with suppress(OSError, ValueError):  # the option is the user's
        return [*files, (CONF / "algorithm" / f"{algorithm}.yaml").read_bytes()]
    return files


def _read_declaration(files: Sequence[bytes]) -> tuple[list[str], str]:
    """Return the problems that the first declaration in an algorithm's files names, and its reason."""
    for content in files:
        if declaration := _DECLARATION.search(content):
            return declaration[1].decode().split(" or "), (declaration[2] or b"").decode(errors="replace").strip()
    return [USUAL_PROBLEM, KERNEL_PROBLEM], ""


def _has_setting(problem: str, name: str) -> bool:
    with suppress(OSError):  # the problem is the user's
        return f"\n{name}:" in (CONF / "problem" / f"{problem}.yaml").read_text("utf-8")
    return False
