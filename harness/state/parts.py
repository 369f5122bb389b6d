"""Copies the parts of an algorithm, such as its combining rule, its compressor and its schedule.

A user's part may keep state in its attributes, as a rule does that remembers its last result. So the parts that a
command has built never train. Every rank of every run gets copies of them, and a simulated rank then behaves as a
process does. Built-in parts keep no state, and graphs and splits are computed once for all ranks, so these are shared.
"""

import copy
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from functools import cache, cached_property
from typing import Any

from twinclock_imports.users_modules import is_ours

_is_our_module = cache(is_ours)  # every rank asks about every part


def find_users_parts(component: Any, path: str = "algorithm") -> dict[str, Any]:
    """Return the parts of users' classes that each rank has a copy of, by setting. Parts inside of parts count too."""
    parts = {}
    for name, value in _list_members(component):
        if getattr(value, "_serves_all_ranks", False):
            continue
        if _is_users_part(value):
            parts[f"{path}.{name}"] = value
        parts |= find_users_parts(value, f"{path}.{name}")
    return parts


def copy_algorithm[Part](algorithm: Part) -> Part:
    """Return one rank's copy of an algorithm, with its own parts and its own copy of what `__post_init__` has made."""
    copied = _copy_with_parts(algorithm)
    settings = dict(_list_members(algorithm))
    for name, value in vars(algorithm).items():
        is_cached = isinstance(getattr(type(algorithm), name, None), cached_property)
        if name not in settings and not is_cached:
            vars(copied)[name] = _copy_or_share(value)
    return copied


def _copy_with_parts[Part](component: Part) -> Part:
    """Return a shallow copy of an algorithm, or of a part or container in it, with deep copies of users' parts."""
    replaced = {}
    for name, value in _list_members(component):
        if getattr(value, "_serves_all_ranks", False):
            continue
        if _is_users_part(value):
            replaced[name] = copy_part(value)
        elif find_users_parts(value):
            replaced[name] = _copy_with_parts(value)
    if isinstance(component, tuple):
        return type(component)(replaced.get(index, item) for index, item in enumerate(component))
    copied = copy.copy(component)
    for name, value in replaced.items():
        if isinstance(copied, list | dict):
            copied[name] = value
        else:
            object.__setattr__(copied, name, value)  # the dataclass is frozen
    return copied


def copy_part[Part](part: Part) -> Part:
    """Return a deep copy of a user's part. A built-in part, or one that cannot be copied, is returned as it is."""
    return _copy_or_share(part) if _is_users_part(part) else part


def _copy_or_share[Part](value: Part) -> Part:
    try:
        return copy.deepcopy(value)
    except Exception:  # it may hold a lock or an open file; for a part, a note before the run says that it is shared
        return value


def _list_members(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield the names and values of a dataclass's fields, or the keys and items of a list, a tuple or a dict."""
    if is_dataclass(type(value)):
        for field in fields(value):
            yield field.name, getattr(value, field.name, None)
    elif type(value) is dict:
        yield from value.items()
    elif type(value) in (list, tuple):
        yield from enumerate(value)


def _is_users_part(value: Any) -> bool:
    return is_dataclass(type(value)) and not _is_our_module(type(value).__module__)
