"""The stubs have every public name with its docstring. test_installed.py gives them to type checkers."""

import ast
import inspect

import pytest
from commands import ROOT

import twinclock
from twinclock_imports.stubs import write_stubs


@pytest.fixture(scope="module")
def stubs(tmp_path_factory):
    """Return the parsed stubs by the names of their modules."""
    folder = tmp_path_factory.mktemp("stubs") / "twinclock"
    write_stubs(ROOT, folder)
    names = {path: ".".join(path.relative_to(folder.parent).with_suffix("").parts) for path in folder.rglob("*.pyi")}
    return {name.removesuffix(".__init__"): ast.parse(path.read_bytes()) for path, name in names.items()}


def find_definition(stubs, module, name):
    """Return the statement that defines a name, following imports as a type checker does; None if there is none."""
    for node in ast.walk(stubs[module]):
        if isinstance(node, ast.ImportFrom):
            for alias in (each for each in node.names if (each.asname or each.name) == name):
                return find_definition(stubs, node.module, alias.name) if node.module in stubs else node
        elif name in (getattr(node, "name", None), getattr(node, "id", None)) and not isinstance(node, ast.alias):
            return node
    return None


def test_every_public_name_has_its_docstring(stubs):
    assert ast.literal_eval(stubs["twinclock"].body[-1].value) == twinclock.__all__
    for name in twinclock.__all__:
        node = find_definition(stubs, "twinclock", name)
        assert node is not None, name
        if isinstance(node, ast.ClassDef | ast.FunctionDef):
            assert ast.get_docstring(node) == inspect.getdoc(getattr(twinclock, name)), name


def test_the_stubs_find_all_that_they_import_of_twinclock_among_themselves(stubs):
    for node in (node for tree in stubs.values() for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)):
        assert node.module.partition(".")[0] not in ("algorithms", "hardware", "harness") and not node.is_lazy
        for alias in node.names if node.module.startswith("twinclock") else ():
            defined = (find_definition(stubs, node.module, name) for name in (alias.name, "__getattr__"))
            assert f"{node.module}.{alias.name}" in stubs or any(defined), alias.name
