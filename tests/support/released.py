"""Checks today's code against `old_versions/names.txt`: every call that fitted a release must still fit.

`python tests/support/released.py [WORD ...]` prints what is broken, in the modules that have such a word.
"""

import dataclasses
import dis
import inspect
import re
import sys
import warnings
from collections import defaultdict
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from inspect import Parameter, Signature
from pathlib import Path
from typing import get_type_hints

from harness.deprecated.moved import MOVED
from harness.deprecated.old_names import OldMember, Table

NAMES = Path(__file__).parents[1] / "compatibility/old_versions/names.txt"
TABLE = Table(MOVED)
BY_POSITION = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
BY_KEYWORD = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
# These only handed their `*arguments` to a function with the parameters that they name today.
HANDED_ON = {f"RankStore.{name}(*arguments)" for name in ("add", "append", "compare_set", "multi_set", "set")} | {
    "KnownStage.forward_maybe_with_nosync(*args, **options)",
    "RankChannel.meet(number, rank, call, combine, *costs)",
}
OF_INSTANCE = object()  # stands for an attribute that only instances have


@cache
def read_released():
    """Return the pairs of a name and its parameters for each module, with the members that classes inherited."""
    released = {}
    members = defaultdict(dict)  # by release and class
    heirs = []
    for line in NAMES.read_text().splitlines():
        if line.startswith("#"):
            continue
        if not line.startswith(" "):
            module = line
            released[module] = set()
            continue
        releases, name, rest = re.fullmatch(r" (\d+) ([\w.]+)(.*)", line).groups()
        if rest.startswith(" < "):
            heirs += [(release, module, name, rest.split()[1:]) for release in releases]
            continue
        released[module].add((name, rest))
        owner, _, member = name.partition(".")
        for release in releases if member else ():
            members[release, f"{module}:{owner}"][member] = rest
    for release, module, name, bases in heirs:
        inherited = {}
        for owner in reversed([f"{module}:{name}", *bases]):
            inherited |= members[release, owner]
        released[module] |= {(f"{name}.{member}", rest) for member, rest in inherited.items()}
    return released


@cache
def parse_parameters(text):
    """Return the signature of a text such as `(a, *, b=)`."""
    return inspect.signature(eval(f"lambda {text[1:-1].replace('=', '=None')}: None"))


def accepts_calls_of(new, old):
    """Return whether every call that fits `old` fits `new`, with each argument reaching the parameter of its name."""
    before = list(old.parameters.values())
    now = list(new.parameters.values())
    kinds = {each.kind for each in now}
    if {each.kind for each in before} & {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD} - kinds:
        return False
    positions = [each for each in before if each.kind in BY_POSITION]
    places = [each for each in now if each.kind in BY_POSITION]
    if len(places) > len(positions) and any(each.kind is Parameter.VAR_POSITIONAL for each in before):
        return False
    named = [each for each in before if each.kind in BY_KEYWORD and not each.name.startswith("_")]
    if any(was in named and was.name != place.name for was, place in zip(positions, places, strict=False)):
        return False
    given = [each for each in before if each.kind in (*BY_POSITION, *BY_KEYWORD)]
    required = [each for each in given if each.default is Parameter.empty]
    unnamed = max((index for index, each in enumerate(positions, 1) if each not in named), default=0)
    try:
        for passed in (given, required):
            for count in (len(positions), unnamed):
                leading = [each for each in passed if each in positions[:count]]
                new.bind(*leading, **{each.name: None for each in passed[len(leading) :]})
    except TypeError:
        return False
    return True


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
    if isinstance(stored, OldMember) and re.fullmatch(r"[\w.]+", stored.new):
        *through, last = stored.new.split(".")
        for member in through:
            cls = _type_of_member(cls, member)
        return _find_member(cls, last)
    found = getattr(cls, name)
    return found, hasattr(found, "__get__") and not inspect.ismethod(found) and not isinstance(stored, staticmethod)


@cache
def _type_of_member(cls, name):
    """Return the class of an attribute, from the line that creates it or from its annotation."""
    made = re.search(rf"self\.{name} = ([A-Z]\w+)\(", inspect.getsource(cls))
    return getattr(sys.modules[cls.__module__], made[1]) if made else get_type_hints(cls)[name]


def _signatures(found, takes_instance):
    """Yield today's signature of a function or class, and then those that its adapters accept."""
    if inspect.isclass(found):
        yield Signature(list(inspect.signature(found).parameters.values()))
        functions = [*_list_adapters(found.__init__), *_list_adapters(found.__new__)]
        takes_instance = True
    else:
        functions = [getattr(found, "py_func", found), *_list_adapters(found)]
    for function in functions:
        parameters = list(inspect.signature(function).parameters.values())
        has_self = takes_instance and parameters and parameters[0].kind in BY_POSITION
        yield Signature(parameters[1:] if has_self else parameters)


def _list_adapters(function):
    return getattr(function, "list_adapters", tuple)()


@cache
def _judge_call(found, takes_instance, parameters):
    if any(accepts_calls_of(each, parse_parameters(parameters)) for each in _signatures(found, takes_instance)):
        return None
    today = next(_signatures(found, takes_instance)).parameters.values()
    plain = [
        each.replace(annotation=each.empty, default=each.empty if each.default is each.empty else 0) for each in today
    ]
    return f"now takes {Signature(plain)}".replace("=0", "=")


def find_fault(module, name, parameters):
    """Return what is wrong with a released name today, or None."""
    first, _, member = name.partition(".")
    takes_instance = False
    try:
        found = getattr(import_module(module), first)
    except AttributeError:
        return None if member else "is gone"
    except ImportError as error:
        return None if " was removed: " in str(error) else f"fails: {error}"
    try:
        if member:
            found, takes_instance = _find_member(found, member)
    except (AttributeError, ImportError) as error:
        return None if " was removed: " in str(error) else "is gone"
    if not parameters or found is OF_INSTANCE or name + parameters in HANDED_ON:
        return None
    return _judge_call(found, takes_instance, parameters) if callable(found) else "cannot be called"


def list_faults(words=("",)):
    """Return a line for each broken name, with the module that it would be in today."""
    faults = set()
    for module, names in read_released().items():
        current = TABLE.current(module)
        if not any(word in module or word in current for word in words):
            continue
        if not find_spec(module):
            faults.add(f"{module} is gone")
            continue
        for name, parameters in names:
            fault = find_fault(module, name, parameters)
            if fault:
                faults.add(f"{current}:{name}{parameters} {fault}")
    return sorted(faults)


if __name__ == "__main__":
    warnings.simplefilter("ignore", DeprecationWarning)
    sys.exit("\n".join(list_faults(sys.argv[1:] or [""])) or None)
