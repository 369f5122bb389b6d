"""The import hook with the constructor that it had in `harness.deprecated.imports`."""

import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType

from harness.deprecated import old_names
from harness.deprecated.old_names import install  # noqa: F401


class OldNameFinder:
    """Serves the rows of a table for packages in any folder."""

    def __init__(self, table: dict[str, str]) -> None:
        self._rows = table

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return how to load a module that the table mentions, and None for any other."""
        package = name.partition(".")[0]
        if not any(old.startswith(package) for old in self._rows):
            return None
        folders = getattr(sys.modules.get(package), "__path__", None)
        for root in map(os.path.dirname, folders) if folders else sys.path:
            found = old_names.OldNameFinder(self._rows, root, {package}).find_spec(name, path, target)
            if found:
                return found
        return None
