"""Skips the tests whose packages the extra `test` lacks."""

from importlib.util import find_spec

import pytest


def needs(package):
    """Return a marker that skips a test unless a package is installed."""
    return pytest.mark.skipif(find_spec(package) is None, reason=f"needs {package}, which `make .venv/ci` installs")
