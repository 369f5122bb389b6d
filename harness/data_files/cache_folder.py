"""Locates the user's cache. Quick commands need it too, so this module imports nothing that is slow to load."""

import os
import tempfile
from pathlib import Path


def cache() -> Path:
    """Return the folder of the user's cache for this program, which need not exist."""
    folder = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    if folder.startswith("~"):  # the user's home is unknown, as in some containers
        folder = os.path.join(tempfile.gettempdir(), f"cache-{os.getuid()}")
    return Path(folder) / "twinclock"
