"""The reference of the public names, as directives of Sphinx."""

import inspect
import re
import sys
import textwrap
from pathlib import Path
from typing import get_type_hints

from sphinx.ext.napoleon.docstring import GoogleDocstring

import twinclock

PUBLIC_API = Path(__file__).parents[2] / "tests/compatibility/public_api.txt"  # a line begins with each public name


def interface() -> str:
    """Return the directives for the public names, their public members, and members such as `Worker.state.track`."""
    listed = PUBLIC_API.read_text()
    lines = [".. py:currentmodule:: twinclock"]
    for name in twinclock.__all__:
        exported = getattr(twinclock, name)
        if isinstance(exported, type):
            members = set(re.findall(rf"^{name}\.(\w+)", listed, re.M)) & _list_attributes(exported)
            option = f"\n   :members: {', '.join(sorted(members))}" if members else ""
            lines.append(f".. autoclass:: twinclock.{name}{option}\n   :show-inheritance:")
            for attribute, member in re.findall(rf"^{name}\.(\w+)\.(\w+)", listed, re.M):
                lines.append(_describe_nested(f"{name}.{attribute}.{member}", _find_class(exported, attribute)))
        elif inspect.isfunction(exported):  # the other names are aliases of types, which the page explains
            lines.append(f".. autofunction:: twinclock.{name}")
    return "```{eval-rst}\n" + "\n\n".join(lines) + "\n```"


def _list_attributes(exported: type) -> set[str]:
    """Return the attributes of a class, with those of its internal base classes, which have no entry of their own."""
    names = set(vars(exported))
    for base in exported.__bases__:
        if base.__name__ not in twinclock.__all__:
            names |= _list_attributes(base)
    return names


def _find_class(owner: type, attribute: str) -> type:
    """Return the class of an attribute, from the line that creates it or from its annotation."""
    creation = re.search(rf"self\.{attribute} = ([A-Z]\w+)\(", inspect.getsource(owner.__init__))
    return getattr(sys.modules[owner.__module__], creation[1]) if creation else get_type_hints(owner)[attribute]


def _describe_nested(path: str, cls: type) -> str:
    """Return the entry of a nested member under its public path. Autodoc would name its class, which is internal."""
    name = path.rpartition(".")[2]
    member = getattr(cls, name, None)
    if inspect.isfunction(member):
        parameters = list(inspect.signature(member).parameters.values())[1:]  # without `self`
        unannotated = [parameter.replace(annotation=parameter.empty) for parameter in parameters]
        head = f".. py:method:: {path}{inspect.Signature(unannotated)}"
        text = str(GoogleDocstring(inspect.getdoc(member) or "", what="method"))
    elif isinstance(member, property):
        head = f".. py:attribute:: {path}"
        text = inspect.getdoc(member) or ""
    else:  # a plain attribute, whose text is its entry in the docstring of the class
        head = f".. py:attribute:: {path}"
        entry = re.search(rf"^    {name}: (.*(?:\n {{8}}.*)*)", inspect.getdoc(cls) or "", re.M)
        text = " ".join(entry[1].split()) if entry else ""
    if not text:
        raise ValueError(f"{path} is public, but {cls.__name__} does not document {name}")
    return f"{head}\n   :no-contents-entry:\n\n{textwrap.indent(text, '   ')}"
