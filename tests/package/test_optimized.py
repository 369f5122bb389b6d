"""`python -O` skips every `assert`, so none may have an effect."""

import ast
import subprocess
import sys

import pytest
from commands import ROOT

PURE = {"isinstance", "callable", "len", "sum", "math.isclose", "parts.values", "x.size"}
FLAGS = {"self._stopping", "values"}  # these are plain variables


def list_operands(test):
    """Yield the expressions whose truth decides an assertion."""
    if isinstance(test, ast.BoolOp):
        for value in test.values:
            yield from list_operands(value)
    else:
        yield test


def may_have_an_effect(assertion):
    """Return whether an assertion calls a function, or tests what may be a property that loads or checks something."""
    calls = {ast.unparse(node.func) for node in ast.walk(assertion.test) if isinstance(node, ast.Call)}
    bare = {ast.unparse(node) for node in list_operands(assertion.test) if isinstance(node, ast.Attribute)}
    return bool(calls - PURE or bare - FLAGS)


def test_assertions_only_compare_values():
    examples = ast.parse("assert setup.preflight\nassert load() is not None\nassert work is not None").body
    assert [*map(may_have_an_effect, examples)] == [True, True, False]
    paths = [path for package in ("algorithms", "hardware", "harness") for path in (ROOT / package).rglob("*.py")]
    trees = {path: ast.parse(text) for path in paths if "assert " in (text := path.read_text())}
    found = [(path, node) for path, tree in trees.items() for node in ast.walk(tree) if isinstance(node, ast.Assert)]
    assert [f"{path}:{node.lineno}" for path, node in found if may_have_an_effect(node)] == []


@pytest.mark.slow
def test_a_default_gives_way_without_assertions_too(tmp_path):
    words = ["algorithm=pipeline", "hardware=sim_ethernet", "budget.steps=1", "baseline=none", "tracking=none"]
    words.append("problem=digits_mlp")
    command = [sys.executable, "-O", ROOT / "run.py", *words]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "defaults taken" in done.stdout + done.stderr, done.stderr
