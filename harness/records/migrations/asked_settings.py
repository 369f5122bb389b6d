"""The settings that a check asks for, although earlier releases ran without them. Stored work may be given them."""

from collections.abc import Sequence

ASKED_SETTINGS = (
    "target.mode",
    "algorithm.schedule.options.mode",
    "problem.pooled_buffers",
    "problem.loss_output",
    "problem.test_collate_fn",
    "problem.counting",
    "data.weights",
)


def list_answers(saved: Sequence[str], typed: Sequence[str]) -> list[str]:
    """Return the typed overrides of asked settings that a saved command lacks.

    >>> list_answers(["seed=0"], ["seed=1", "target.mode=max"]), list_answers(["target.mode=min"], ["target.mode=max"])
    (['target.mode=max'], [])
    """
    lacking = set(ASKED_SETTINGS).difference(map(_get_key, saved))
    return [override for override in typed if _get_key(override) in lacking]


def _get_key(override: str) -> str:
    return override.partition("=")[0].lstrip("+")
