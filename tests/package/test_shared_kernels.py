"""Clones with one NUMBA_CACHE_DIR share their compiled kernels, and an edited kernel is compiled again."""

import os
import shutil
import subprocess
import sys

import pytest
from commands import ROOT

CALLER = """
from numba import njit

from harness.kernels.callee import constant


@njit(cache=True)
def add():
    return constant() + {}
"""
CALLEE = "from numba import njit\nconstant = njit(lambda: {})\n"
CALL = "from hardware.caller import add; print(add(), len(add.stats.cache_hits))"
EDIT = f"import harness.kernels, pathlib; pathlib.Path('harness/kernels/callee.py').write_text({CALLEE.format(3)!r});"


def call_in_new_clone(clone, constant=1, addend=10, call=CALL):
    """Call a cached function that calls a kernel; return its result, and whether its code came from the cache."""
    for package in ("harness", "hardware", "twinclock_imports"):
        shutil.copytree(ROOT / package, clone / package, ignore=shutil.ignore_patterns("__pycache__"))
    (clone / "hardware/caller.py").write_text(CALLER.format(addend))
    (clone / "harness/kernels/callee.py").write_text(CALLEE.format(constant))
    environment = os.environ | {"NUMBA_CACHE_DIR": str(clone.parent / "cache")}
    result, hits = subprocess.check_output([sys.executable, "-c", call], cwd=clone, env=environment, text=True).split()
    shutil.rmtree(clone)
    return int(result), hits == "1"


@pytest.mark.slow
def test_a_second_clone_compiles_only_if_a_kernel_differs(tmp_path):
    assert call_in_new_clone(tmp_path / "first") == (11, False)
    assert call_in_new_clone(tmp_path / "other_callee", constant=2) == (12, False)
    assert call_in_new_clone(tmp_path / "other_caller", addend=20) == (21, False)
    assert call_in_new_clone(tmp_path / "second") == (11, True)


@pytest.mark.slow
def test_an_edit_while_a_run_starts_reaches_no_other_clone(tmp_path):
    assert call_in_new_clone(tmp_path / "edited", call=EDIT + CALL) == (13, False)
    assert call_in_new_clone(tmp_path / "untouched") == (11, False)
