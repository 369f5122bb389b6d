"""The public interface is what `public_api.txt` lists, and it only grows."""

import inspect
import re
import subprocess

import pytest
from commands import ROOT
from public_api import LISTED, describe_name, find_name, read_lines
from released import accepts_calls_of

import twinclock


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


def test_the_file_lists_the_names_of_the_module():
    assert {re.match(r"\w+", line)[0] for line in read_lines()} == set(twinclock.__all__)


def test_the_file_lists_all_that_a_subclass_must_define():
    listed = set(map(find_name, read_lines()))
    for name in twinclock.__all__:
        for member in getattr(getattr(twinclock, name), "__abstractmethods__", ()):
            assert f"{name}.{member}" in listed


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs the history of a clone")
def test_no_committed_line_was_changed_or_deleted():
    command = ["git", "-c", "safe.directory=*", "log", "--no-color", "--patch", "--format=", "--", LISTED]
    history = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert set(re.findall(r"^\+(\w.*)", history, re.M)) <= set(read_lines())
