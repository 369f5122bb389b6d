"""The start and the end of a run's process are shortened without changing what it does."""

import gc
import subprocess
import sys

import pytest
from commands import ROOT

from harness.environment.importing import import_without_collecting


def test_the_garbage_collector_pauses_during_an_import_even_one_that_fails(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "failing_import.py").write_text("import gc; raise ValueError(f'enabled: {gc.isenabled()}')")
    with pytest.raises(ValueError, match="enabled: False"):
        import_without_collecting("failing_import")
    assert gc.isenabled() and gc.get_freeze_count() == 0


def test_a_quick_exit_runs_exit_handlers_and_flushes_open_files(tmp_path):
    code = f"""
import atexit
from harness.environment.ending import end_quickly
end_quickly()
class Problem:
    log = open({str(tmp_path / "log")!r}, "w")
atexit.register(Problem.log.write, "last words")
"""
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)
    assert (tmp_path / "log").read_text() == "last words"
