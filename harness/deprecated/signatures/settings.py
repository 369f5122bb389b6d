"""Old arguments of functions about settings."""

from collections.abc import Mapping, Sequence
from typing import Any

from harness.deprecated.old_calls import only_if
from harness.records import canonical


def first_difference(then: Mapping[str, Any], now: Mapping[str, Any], path: str = "") -> str:
    """Describe the first setting that differs, with `path` before its key; return "" if there is none."""
    found = canonical.first_difference(then, now)
    return found and path + found


@only_if(lambda root: not isinstance(root, Sequence))
def help_page(root: Any) -> str:
    """Return the help on every option of every group, as a template for Hydra."""
    from harness.commands.run import help_page  # noqa: PLC0415 - it imports Hydra

    return help_page.help_page(["--help", "all"]).replace("$", "$$")
