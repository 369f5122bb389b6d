"""The public interface is what `public_api.txt` lists, and a removal needs an upgrade step."""

import inspect
import re
import subprocess
from inspect import Parameter

import pytest
from commands import ROOT
from public_api import LISTED, describe_name, find_name, read_lines

import twinclock

BY_POSITION = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
BY_KEYWORD = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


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


def parse_signature(line):
    return inspect.signature(eval(f"lambda {line.partition('(')[2][:-1]}: None"))


def keeps_promise(line, today):
    """Return whether today's line equals a listed one, or only adds optional parameters to it."""
    if not (re.match(r"[\w.]+\(", line) and "(" in today):
        return today == line
    old = parse_signature(line)
    new = parse_signature(today)
    defaults = {name: each.default for name, each in old.parameters.items() if each.default is not each.empty}
    return accepts_calls_of(new, old) and all(new.parameters[name].default == defaults[name] for name in defaults)


def test_every_listed_name_keeps_its_parameters_and_defaults():
    pairs = [(line, describe_name(find_name(line))) for line in read_lines()]
    assert [pair for pair in pairs if not keeps_promise(*pair)] == []


@pytest.mark.parametrize("today", ["f(a)", "f(a, b=2)", "f(a, b)", "f(x, b=1)", "f(a, c=0, b=1)", "f(a, *, b=1)", "f"])
def test_only_an_addition_keeps_a_promise(today):
    assert keeps_promise("f(a, b=1)", "f(a, b=1, c=2)")
    assert not keeps_promise("f(a, b=1)", today)


@pytest.mark.parametrize(
    ("old", "new", "fits"),
    [
        ("f(a, b=0)", "f(a, b=0, c=0, *, d=0)", True),
        ("f(a, *, b)", "f(a, b)", True),
        ("f(a, /)", "f(b)", True),
        ("f(a, b)", "f(b, a)", False),
        ("f(a, b=0)", "f(a, c=0, b=0)", False),
        ("f(a, b=0)", "f(a, b)", False),
        ("f(a, b=0)", "f(a)", False),
        ("f(a, b)", "f(a, *, b)", False),
        ("f(a)", "f(a, /)", False),
        ("f(a)", "f(a, *, b)", False),
        ("f(*more)", "f(a=0, *more)", False),
        ("f(**options)", "f(a=0)", False),
    ],
)
def test_the_check_of_signatures_allows_only_additions(old, new, fits):
    assert accepts_calls_of(parse_signature(new), parse_signature(old)) == fits


def test_the_file_lists_the_names_of_the_module():
    assert {re.match(r"\w+", line)[0] for line in read_lines()} == set(twinclock.__all__)


def test_the_file_lists_all_that_a_subclass_must_define():
    listed = set(map(find_name, read_lines()))
    for name in twinclock.__all__:
        for member in getattr(getattr(twinclock, name), "__abstractmethods__", ()):
            assert f"{name}.{member}" in listed


def find_unexplained(committed, listed, manual):
    """Return the committed lines that no listed line honours, and whose name the manual does not give as code."""
    today = {re.match(r"[\w.]+\(?", line)[0]: line for line in listed}
    unexplained = []
    for line in committed:
        start = re.match(r"[\w.]+\(?", line)[0]
        is_kept = start in today and keeps_promise(line, today[start])
        if not is_kept and not re.search(rf"`(twinclock\.)?{re.escape(start.rstrip('('))}[`(]", manual):
            unexplained.append(line)
    return unexplained


def test_only_an_upgrade_step_that_names_it_explains_a_removal():
    committed = ["A.f(a)", "A.g(a)", "A.h(a)", "A.n = 1"]
    listed = ["A.f(a, b=1)", "A.g(b)", "A.n = 2"]
    assert find_unexplained(committed, listed, "Call `A.hide`.") == committed[1:]
    assert find_unexplained(committed, listed, "Change `A.g(a)`, `twinclock.A.h` and `A.n`.") == []


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs the history of a clone")
def test_a_removal_has_an_upgrade_step():
    command = ["git", "-c", "safe.directory=*", "log", "--no-color", "--patch", "--format=", "--", LISTED]
    history = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    changelog = (ROOT / "CHANGELOG.md").read_text()
    unexplained = find_unexplained(re.findall(r"^\+(\w.*)", history, re.M), read_lines(), changelog)
    assert not unexplained, "say in CHANGELOG.md what replaces these"


def test_every_public_signature_can_be_inspected():
    """A name in an annotation must be imported lazily, and not only for type checkers."""
    failures = []
    for name in twinclock.__all__:
        public = getattr(twinclock, name)
        members = inspect.getmembers(public, inspect.isfunction) if inspect.isclass(public) else [(name, public)]
        for member_name, member in members:
            is_public = member_name == "__init__" or not member_name.startswith("_")
            if is_public and inspect.isfunction(member):
                try:
                    inspect.signature(member)
                except NameError as error:
                    failures.append(f"{member.__qualname__}: {error}")
    assert not failures, "\n".join(sorted(set(failures)))
