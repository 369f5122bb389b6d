"""Reads the docstrings behind a `_target_` for `--help` and for the site.

The source file is parsed and never imported, since importing would load torch and run a user's code.
"""

import ast
import re
import sys
import warnings
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from harness.settings.folders import folders
from twinclock_imports import PACKAGES, ROOT

# The built-in YAML files describe every setting, so these parts of a docstring would repeat them.
_ABOUT_SETTINGS = re.compile(r"^Args:\n(?:(?: .*)?(?:\n|\Z))*|conf/\S+\.yaml describes the settings\. *", re.MULTILINE)
# This matches the start of a doctest, a list, a section such as `Args:`, or a table that is aligned by spaces.
_LAID_OUT = re.compile(r">>>|[-*] |\d+\. |\w+:\n|\w+  +\S")


class Paragraph(NamedTuple):
    """A paragraph of a docstring.

    Args:
        text: prose on one line, or preformatted lines with their indentation.
        is_preformatted: whether the lines must stay as they are, as in pseudocode.
    """

    text: str
    is_preformatted: bool


def read_paragraphs(target: str | None) -> list[Paragraph]:
    """Return the docstring of a target's module, followed by that of its class or function under that name.

    The list is empty if the source file is missing, cannot be parsed or does not define the target.
    """
    path = find_source(target or "")
    if target is None or path is None:
        return []
    try:
        with warnings.catch_warnings(action="ignore"):  # such as those about invalid escape sequences
            module = ast.parse(path.read_bytes())
    except OSError, SyntaxError, ValueError, RecursionError, MemoryError:
        return []
    name = target.rpartition(".")[2]
    for node in reversed(module.body):
        if isinstance(node, ast.ClassDef | ast.FunctionDef) and node.name == name:
            docstring = _read_docstring(node)
            if is_built_in(path):
                docstring = _ABOUT_SETTINGS.sub("", docstring)
            titled = f"`{name}`: {docstring}" if docstring.strip() else ""
            return split_paragraphs(_read_docstring(module)) + split_paragraphs(titled)
    return []


def _read_docstring(node: ast.Module | ast.ClassDef | ast.FunctionDef) -> str:
    """Return a docstring without its code's indentation. `inspect.cleandoc` could also unindent a formula in it."""
    text = (ast.get_docstring(node, clean=False) or "").expandtabs()
    margin = node.body[0].col_offset if text else 0
    return re.sub(rf"^ {{0,{margin}}}", "", text, flags=re.MULTILINE).strip()


def find_source(target: str) -> Path | None:
    """Return the file of a target's module: in Twinclock, on `sys.path`, or in a folder of the user's options."""
    parts = target.split(".")[:-1]
    if not parts or not all(part.isidentifier() for part in parts):
        return None
    searched: list[str | Path] = [ROOT, *sys.path, *folders(sys.argv[1:])[1:]]
    for folder in searched:
        module = Path(folder, *parts)
        for path in (module / "__init__.py", module.with_suffix(".py")):
            try:
                if path.is_file():
                    return path
            except OSError:  # the folder may not be read
                continue
    return None


def is_built_in(path: Path) -> bool:
    """Return whether a source file is Twinclock's own."""
    return any(path.is_relative_to(Path(ROOT, package)) for package in PACKAGES)


def split_paragraphs(docstring: str) -> list[Paragraph]:
    """Split a docstring into paragraphs. Indented lines, lists, tables and doctests stay as they are.

    >>> [tuple(paragraph) for paragraph in split_paragraphs("One\\nstep:\\n    w <- w - g")]
    [('One step:', False), ('    w <- w - g', True)]
    """
    paragraphs: list[Paragraph] = []
    for block in re.split(r"\n\s*\n", docstring.rstrip()):
        if _LAID_OUT.match(block):
            paragraphs.append(Paragraph(block, True))
            continue
        for is_indented, lines in groupby(block.splitlines(), key=lambda line: line.startswith(" ")):
            if not is_indented:
                paragraphs.append(Paragraph(" ".join(lines), False))
            elif paragraphs and paragraphs[-1].is_preformatted:
                paragraphs[-1] = Paragraph("\n".join([paragraphs[-1].text, "", *lines]), True)
            else:
                paragraphs.append(Paragraph("\n".join(lines), True))
    return paragraphs
