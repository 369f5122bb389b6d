"""The fixture `copy_file`, which copies an algorithm into a user's folder."""

import inspect
import shutil
import sys

import pytest


@pytest.fixture(name="copy_file")
def provide_copy_file(tmp_path, monkeypatch):
    """Yield a function that copies the file of an algorithm, and returns the override that chooses the copy."""

    def copy(algorithm):
        shutil.copy(inspect.getfile(type(algorithm)), tmp_path / "copied.py")
        monkeypatch.syspath_prepend(tmp_path)
        return f"algorithm._target_=copied.{type(algorithm).__name__}"

    yield copy
    sys.modules.pop("copied", None)
