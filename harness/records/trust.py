"""Decides whether a run's problem can be built without running code that its folder chooses."""

import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

from harness.errors import UserError
from twinclock_imports import ROOT

# These classes take only numbers and data. Those of `custom` and `huggingface` call what their settings name.
_HARMLESS = ("harness.problems.built_in.", "harness.problems.recipe.", "harness.problems.users.table.")


def require_built_in(config: Mapping[str, Any], folder: Path, fix: str) -> None:
    """Refuse a recorded configuration unless its problem, with all its parts, is one of Twinclock's own.

    Args:
        fix: what the user adds to trust the folder.
    """
    if cause := _find_code(config.get("problem"), "problem"):
        raise UserError(f"{folder} has {cause}, so building its model may run any code: if you trust it, {fix}")


def _find_code(node: Any, key: str) -> str:
    """Return the first setting at or below a key that may run code, with its value; "" if there is none."""
    if isinstance(node, Mapping | list):
        for name, child in node.items() if isinstance(node, Mapping) else enumerate(node):
            if name == "_target_" and str(child) not in _list_harmless_classes():
                return f"{key}._target_={child!r}"
            if cause := _find_code(child, f"{key}.{name}"):
                return cause
    # An interpolation can make a mapping with a `_target_`, and can read the caller's environment.
    return f"{key}={node!r}" if isinstance(node, str) and "${" in node else ""


@cache
def _list_harmless_classes() -> set[str]:
    """Return the classes that our options name. A prefix alone would admit all that one of our modules has imported."""
    classes: set[str] = set()
    for file in Path(ROOT, "conf/problem").glob("*.yaml"):
        classes.update(re.findall(r"^ *_target_: (\S+)", file.read_text("utf-8"), re.MULTILINE))
    return {name for name in classes if name.startswith(_HARMLESS)}
