"""Writes the stub package (PEP 561) in which type checkers and editors find the types and docstrings of `twinclock`.

These tools execute no `.pth` file, and would take a user's `algorithms` for Twinclock's. So the stubs are copies of the
modules that the public names need, without the bodies of functions, in the package `twinclock._internal`. That package
exists only in the stubs. `setup.py` calls this module, which therefore imports only Python's own.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

INTERNAL = "twinclock._internal"


def write_stubs(root: Path, folder: Path) -> None:
    """Write the stubs for the source in `root` into a new folder."""
    tree = ast.parse((root / "twinclock.py").read_bytes())
    imports = [node for node in tree.body if isinstance(node, ast.ImportFrom) and getattr(node, "is_lazy", False)]
    names = sorted(alias.asname or alias.name for node in imports for alias in node.names)
    tree.body = [tree.body[0], *imports, *ast.parse(f"__all__ = {names}").body]  # the first statement is the docstring

    pending = {folder / "__init__.pyi": tree}  # the stubs that are yet to be written, by their paths
    while pending:
        stub, tree = pending.popitem()
        needed = list(_redirect_imports(tree, root))
        _drop_lazy_keywords(tree)
        stub.parent.mkdir(parents=True, exist_ok=True)
        stub.write_text(ast.unparse(tree) + "\n", encoding="utf-8")
        for source in needed:
            other = folder / "_internal" / source.relative_to(root).with_suffix(".pyi")
            if not other.exists() and other not in pending:
                pending[other] = _read_interface(source)
    for package in [path for path in folder.rglob("*") if path.is_dir()]:
        (package / "__init__.pyi").touch()


def _read_interface(source: Path) -> ast.Module:
    """Return a module without the bodies of its functions, and without the imports that only they need."""
    tree = ast.parse(source.read_bytes())
    used = set(_list_names(tree))
    for node in ast.walk(tree):
        # Constructors keep their bodies, from which a type checker infers the types of attributes.
        if isinstance(node, ast.FunctionDef) and node.name not in ("__init__", "__post_init__"):
            docstring = node.body[:1] if ast.get_docstring(node) else []
            node.body = [*docstring, ast.Expr(ast.Constant(...))]
    needless = used - set(_list_names(tree))
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.If):
            node.body = [statement for statement in node.body if _prune_import(statement, needless)] or [ast.Pass()]
    return tree


def _list_names(tree: ast.AST) -> Iterator[str]:
    """Yield a module's names, also from quoted annotations and `__all__`. A string with a final period is prose."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and not node.value.rstrip().endswith("."):
            yield from re.findall(r"\w+", node.value)


def _prune_import(statement: ast.stmt, needless: set[str]) -> bool:
    """Remove the needless names from an import, and return whether the statement is still needed."""
    if not isinstance(statement, ast.Import | ast.ImportFrom) or getattr(statement, "module", "") == "__future__":
        return True
    statement.names = [alias for alias in statement.names if (alias.asname or alias.name).split(".")[0] not in needless]
    if isinstance(statement, ast.ImportFrom):
        for alias in statement.names:
            alias.asname = alias.asname or alias.name  # a stub exports only names that it imports as `x as x`
    return bool(statement.names)


def _redirect_imports(tree: ast.Module, root: Path) -> Iterator[Path]:
    """Let a module import Twinclock's other modules from the stubs, and yield their source files."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module and node.module != "twinclock":
            modules = [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]  # a name may be a module
            if sources := [source for module in modules for source in _find_source(module, root)]:
                node.module = f"{INTERNAL}.{node.module}"
                yield from sources


def _drop_lazy_keywords(tree: ast.Module) -> None:
    """Make a module's lazy imports ordinary ones. They mean the same in a stub, and not every editor reads `lazy`."""
    for node in tree.body:
        if isinstance(node, ast.Import | ast.ImportFrom):
            node.is_lazy = False


def _find_source(module: str, root: Path) -> list[Path]:
    """Return the file of one of Twinclock's modules in a list, which is empty for any other name."""
    path = root.joinpath(*module.split("."))
    candidates = (path.with_suffix(".py"), path / "__init__.py")
    is_module_name = path.name.islower()  # on macOS, a class `Worker` would otherwise match the file worker.py
    return [file for file in candidates if is_module_name and file.is_file()]
