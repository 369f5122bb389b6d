"""Describes the public names as lines of `public_api.txt`.

`python tests/support/public_api.py NAME...` makes names public, such as `Replica.peer`.
`Line()` is the constructor of `Line`.
"""

import dataclasses
import dis
import inspect
import re
import sys
from functools import cache
from pathlib import Path
from typing import get_type_hints

import twinclock

LISTED = Path(__file__).parents[1] / "compatibility/public_api.txt"
OF_INSTANCE = object()  # stands for an attribute that only instances have


def read_lines():
    return [line for line in LISTED.read_text().splitlines() if not line.startswith("#")]


def find_name(line):
    """Return the name that a line describes."""
    name = re.match(r"[\w.]+", line)[0]
    is_constructor = "." not in name and "(" in line and inspect.isclass(getattr(twinclock, name))
    return f"{name}()" if is_constructor else name


def describe_name(name):
    """Return today's line for a name: with its parameters if it can be called, or with its value if that is plain."""
    first, *members = name.removesuffix("()").split(".")
    found = getattr(twinclock, first)
    takes_instance = False
    for member in members[:-1]:
        found = _type_of_member(found, member)
    if members:
        is_declared = members[-1] in inspect.get_annotations(found) and not hasattr(found, members[-1])
        found, takes_instance = (OF_INSTANCE, False) if is_declared else _find_member(found, members[-1])
    if name.endswith("()") or inspect.isfunction(found) or inspect.ismethod(found):
        parameters = list(inspect.signature(found).parameters.values())[takes_instance:]
        text = str(inspect.Signature([_simplify_parameter(each) for each in parameters]))
        return name.removesuffix("()") + text.replace("Ellipsis", "...")
    return f"{name} = {found!r}" if _is_plain(found) else name


@cache
def _instance_attributes(cls):
    """Return the attributes that the methods of a class assign."""
    names = set()
    for base in cls.__mro__:
        for method in filter(inspect.isfunction, vars(base).values()):
            steps = dis.get_instructions(inspect.unwrap(method))
            names |= {step.argval for step in steps if step.opname == "STORE_ATTR"}
    return names


def _find_member(cls, name):
    """Return a member of a class, and whether a call passes the instance to it."""
    stored = inspect.getattr_static(cls, name, OF_INSTANCE)
    if name in getattr(cls, "__dataclass_fields__", ()) and name in {each.name for each in dataclasses.fields(cls)}:
        return OF_INSTANCE, False
    if stored is OF_INSTANCE:
        if name in _instance_attributes(cls):
            return OF_INSTANCE, False
        raise AttributeError(name)
    found = getattr(cls, name)
    return found, hasattr(found, "__get__") and not inspect.ismethod(found) and not isinstance(stored, staticmethod)


@cache
def _type_of_member(cls, name):
    """Return the class of an attribute, from the line that creates it or from its annotation."""
    made = re.search(rf"self\.{name} = ([A-Z]\w+)\(", inspect.getsource(cls))
    return getattr(sys.modules[cls.__module__], made[1]) if made else get_type_hints(cls)[name]


def _is_plain(value):
    return type(value) in (type(None), bool, int, float, str) or (type(value) is tuple and all(map(_is_plain, value)))


def _simplify_parameter(parameter):
    is_shown = parameter.default is parameter.empty or _is_plain(parameter.default)
    return parameter.replace(annotation=parameter.empty, default=parameter.default if is_shown else ...)


if __name__ == "__main__":
    heading = LISTED.read_text().splitlines()[0]
    lines = sorted({*read_lines(), *map(describe_name, sys.argv[1:])})
    LISTED.write_text("\n".join([heading, *lines, ""]))
