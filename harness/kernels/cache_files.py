"""Makes numba compile a function again if its file in the cache is damaged. Numba itself fails in every later run."""

from pathlib import Path
from typing import Any

from numba.core import caching

from harness.environment.patching import patch
from harness.environment.seals import is_intact, seal_file


class CheckedCacheFile(caching.IndexDataCacheFile):
    """The index and the machine code of one function, of which damaged files count as missing."""

    def _load_index(self) -> dict:
        try:
            return super()._load_index()
        except Exception:  # a damaged pickle may raise anything
            return {}

    def _load_data(self, name: str) -> Any:
        return super()._load_data(name) if is_intact(Path(self._data_path(name))) else None

    def _save_data(self, name: str, data: Any) -> None:
        super()._save_data(name, data)
        seal_file(Path(self._data_path(name)))


def check_cache_files() -> None:
    """Check the cache files of all functions that are defined from now on."""
    patch(caching, "IndexDataCacheFile", CheckedCacheFile)
