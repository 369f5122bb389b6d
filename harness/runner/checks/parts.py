"""Warns about users' parts of an algorithm whose state cannot be kept apart for each run and each rank."""

import copy
from collections import deque
from typing import Any

from harness.runner.setup import Setup
from harness.state.parts import find_users_parts
from twinclock_imports.users_modules import is_ours

_SHARED = "the baselines and all simulated ranks share"


def note_shared_parts(setup: Setup) -> list[str]:
    """Return a note for each part that cannot be copied, and for each container that a part's class keeps state in."""
    notes = []
    for path, part in find_users_parts(setup.algorithm).items():
        name = type(part).__name__
        try:
            copy.deepcopy(part)
        except Exception as error:
            reason = f"{type(error).__name__}: {error}"
            fix = "keep no state in it, or give it a method __deepcopy__"
            notes.append(f"{name} of {path} cannot be copied ({reason}), so {_SHARED} it: {fix}")
        for attribute in _list_class_containers(part):
            fix = "if it keeps state, create it in __post_init__"
            notes.append(f"{name}.{attribute} of {path} is a class attribute, which {_SHARED}: {fix}")
    return notes


def _list_class_containers(part: Any) -> list[str]:
    """Return the names of the empty containers in a part's classes. They can only be there to be filled."""
    names = []
    for cls in type(part).__mro__:
        if is_ours(cls.__module__):
            continue
        for name, value in vars(cls).items():
            is_empty = isinstance(value, list | dict | set | deque) and not value
            if is_empty and not name.startswith("__") and getattr(part, name) is value:
                names.append(name)
    return names
