"""Describes the public names as lines of `public_api.txt`.

`python tests/support/public_api.py NAME...` makes names public, such as `Replica.peer`.
`Line()` is the constructor of `Line`.
"""

import inspect
import re
import sys
from pathlib import Path

from released import OF_INSTANCE, _find_member, _type_of_member

import twinclock

LISTED = Path(__file__).parents[1] / "compatibility/public_api.txt"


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


def _is_plain(value):
    return type(value) in (type(None), bool, int, float, str) or (type(value) is tuple and all(map(_is_plain, value)))


def _simplify_parameter(parameter):
    is_shown = parameter.default is parameter.empty or _is_plain(parameter.default)
    return parameter.replace(annotation=parameter.empty, default=parameter.default if is_shown else ...)


if __name__ == "__main__":
    heading = LISTED.read_text().splitlines()[0]
    lines = sorted({*read_lines(), *map(describe_name, sys.argv[1:])})
    LISTED.write_text("\n".join([heading, *lines, ""]))
