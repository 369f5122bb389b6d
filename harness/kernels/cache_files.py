"""Makes numba compile a function again if its file in the cache is damaged, or was compiled with other switches.

Numba itself fails in every run after a damage, and keeps the slow code of one run with NUMBA_BOUNDSCHECK=1 for good.
"""

from pathlib import Path
from typing import Any

from numba.core import caching, config

from harness.environment.patching import patch
from harness.environment.seals import is_intact, seal_file
from harness.kernels.cache_names import KERNELS_HASH, hash_kernels

# These settings of numba change the machine code. Its own key already has the processor and its features.
SWITCHES = (
    "BOUNDSCHECK",
    "OPT",
    "LOOP_VECTORIZE",
    "SLP_VECTORIZE",
    "DEBUGINFO_DEFAULT",
    "EXTEND_VARIABLE_LIFETIMES",
    "DEBUG_JIT",
    "DEBUG_NRT",
    "DEBUG_NRT_STACK_LIMIT",
    "DEBUG_ARRAY_OPT_RUNTIME",
)


class CheckedCacheFile(caching.IndexDataCacheFile):
    """The index and the machine code of one function, of which damaged files count as missing."""

    def load(self, key: Any) -> Any:
        """Return the machine code for a key and the present switches; None if there is none."""
        return super().load((key, _read_switches()))

    def save(self, key: Any, data: Any) -> None:
        """Store machine code under its key and the switches with which it was compiled.

        Nothing is stored if a kernel was edited after the folder was named, since the code may contain that edit.
        """
        if hash_kernels() == KERNELS_HASH:
            super().save((key, _read_switches()), data)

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


def _read_switches() -> str:
    """Return the values of `SWITCHES`, which come from environment variables or from a file .numba_config.yaml."""
    return repr([getattr(config, name, None) for name in SWITCHES])


def check_cache_files() -> None:
    """Check the cache files of all functions that are defined from now on."""
    patch(caching, "IndexDataCacheFile", CheckedCacheFile)
