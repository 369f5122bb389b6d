"""The start and the end of a run's process are shortened without changing what it does."""

import gc
import os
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


@pytest.mark.parametrize(("library", "printed"), [("nanobind", b"destroyed"), ("pybind11_builtins", b"")])
def test_a_quick_exit_destroys_objects_only_if_a_library_would_report_them_as_leaks(library, printed):
    code = f"""
import os
from harness.environment.ending import end_quickly
end_quickly()
metaclass = type("nb_type", (type,), dict(__module__={library!r}))
class Bound(metaclass=metaclass):
    def __del__(self, write=os.write):
        write(1, b"destroyed")
Bound.instance = Bound()
"""
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True, capture_output=True).stdout == printed


@pytest.mark.slow
def test_a_run_compiles_its_kernels_although_numba_is_told_not_to(tmp_path):
    settings = ["experiment=smallest", "baseline=none", "tracking=none", f"runs_dir={tmp_path}"]
    environment = os.environ | {"NUMBA_DISABLE_JIT": "1"}
    done = subprocess.run(
        [sys.executable, "run.py", *settings], cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0 and done.stderr.count("NUMBA_DISABLE_JIT") == 1, done.stderr
