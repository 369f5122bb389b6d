"""A name says what the thing is, as in `for run in runs`."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = ("algorithms", "hardware", "harness", "experiments", "twinclock_imports", "hydra_plugins", "docs/site")
VAGUE = {"each", "found", "own"}


def find_vague_variables(source):
    """Return the lines that bind a vague name. Fields and the parameters of public functions may be promised names."""
    promised = set()
    lines = []
    for node in ast.walk(ast.parse(source)):  # a node comes before its children
        if isinstance(node, ast.Name):
            if node.id in VAGUE and isinstance(node.ctx, ast.Store) and node not in promised:
                lines.append(node.lineno)
        elif isinstance(node, ast.arg):
            if node.arg in VAGUE and node not in promised:
                lines.append(node.lineno)
        elif isinstance(node, ast.ClassDef):
            promised.update(field.target for field in node.body if isinstance(field, ast.AnnAssign))
        elif isinstance(node, ast.FunctionDef) and (node.name == "__init__" or not node.name.startswith("_")):
            promised.update(ast.iter_child_nodes(node.args))
    return sorted(lines)


def test_vague_variables_are_told_from_promised_names():
    example = "def f(own):\n  found = [run for each in own]\ndef _g(own): ...\nclass A:\n  own: int"
    assert find_vague_variables(example) == [2, 2, 3]


@pytest.mark.parametrize("package", PACKAGES)
def test_no_variable_is_named_each_found_or_own(package):
    places = []
    for path in (ROOT / package).rglob("*.py"):
        places += [f"{path}:{line}" for line in find_vague_variables(path.read_text())]
    assert not places, "name these variables after what they hold"
