"""Finds the paths that settings, objects and source code mention, since opens by native code cannot be traced."""

import ast
import glob
import os
from collections import deque
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path, PurePath
from types import ModuleType

_MOST_OBJECTS = 200_000  # the most objects that the breadth-first search visits
_LONGEST = 1024  # the most characters in a path


def texts_in(root: object) -> set[str]:
    """Return the strings and paths in an object's attributes and containers, at any depth.

    >>> sorted(texts_in({"root": Path("data"), "files": [("a.png", 0)]}))
    ['a.png', 'data']
    """
    texts = set()
    visited_ids = set[int]()
    queue = deque([root])
    while queue and len(visited_ids) < _MOST_OBJECTS:
        value = queue.popleft()
        kind = type(value)
        if issubclass(kind, int | float | type | ModuleType) or id(value) in visited_ids:
            continue
        visited_ids.add(id(value))
        if issubclass(kind, str | PurePath):
            texts.add(str(value))
        elif isinstance(value, dict | list | tuple | set):
            queue.extend(value.values() if isinstance(value, dict) else value)
        # An object with a `__dictoffset__` has a `__dict__`. Loggers are skipped: they hold the path of the run's log.
        elif kind.__dictoffset__ and not kind.__module__.startswith("logging"):
            queue.extend(vars(value).values())
    return texts


@cache
def texts_in_source(file: str) -> set[str]:
    """Return the string literals of a Python file that have a letter or digit, with * for the fields of f-strings."""
    try:
        nodes = list(ast.walk(ast.parse(Path(file).read_bytes())))
    except OSError, SyntaxError, ValueError:
        return set()
    constants = [node.value for node in nodes if isinstance(node, ast.Constant)]
    literals = {constant for constant in constants if isinstance(constant, str)}
    for f_string in (node for node in nodes if isinstance(node, ast.JoinedStr)):
        pattern = "".join(str(part.value) if isinstance(part, ast.Constant) else "*" for part in f_string.values)
        if "." in pattern or "/" in pattern:
            literals.add(pattern.removeprefix("*/"))  # f"{root}/a.txt" becomes "a.txt"
    return {text for text in literals if any(map(str.isalnum, text))}


def existing(texts: Iterable[str], folders: Iterable[Path]) -> Iterator[str]:
    """Yield the absolute paths of the texts that name or glob-match an existing file, relative to any folder."""
    plausible = [text for text in texts if text.strip("/*") and len(text) < _LONGEST and text.isprintable()]
    names = list(map(os.path.expanduser, plausible))
    for path in {os.path.abspath(os.path.join(folder, name)) for folder in folders for name in names}:
        if os.path.exists(path) or ("*" in path and any(glob.iglob(path))):
            yield path
