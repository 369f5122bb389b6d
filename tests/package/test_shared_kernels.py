"""Clones with one NUMBA_CACHE_DIR share their compiled kernels, and an edited kernel is compiled again."""

import os
import shutil
import subprocess
import sys

import pytest
from commands import ROOT

CALLER = """
from numba import njit
from numba.extending import overload

from harness.kernels.callee import constant


def call_method(kernel):
    raise NotImplementedError


overload(call_method)(lambda kernel: kernel.instance_class.method)


@njit(cache=True)
def add(kernel):
    return constant() + call_method(kernel)
"""
CALLEE = "from numba import njit\nconstant = njit(lambda: {})\n"
USERS_KERNEL = """
from typing import NamedTuple


class Rows(NamedTuple):
    size: int

    def method(kernel):
        return {}
"""


def make_clone(folder, constant=1):
    """Copy what kernels import, and add a cached function that calls one of another file."""
    for package in ("harness", "hardware", "twinclock_imports"):
        shutil.copytree(ROOT / package, folder / package, ignore=shutil.ignore_patterns("__pycache__"))
    (folder / "harness/kernels/caller.py").write_text(CALLER)
    (folder / "harness/kernels/callee.py").write_text(CALLEE.format(constant))
    return folder


def call_kernel(clone, addend=10, module="mine"):
    """Call a user's kernel in a new process; return its result, and whether its code came from the cache."""
    (clone / f"{module}.py").write_text(USERS_KERNEL.format(addend))
    imports = f"from harness.kernels.caller import add; from {module} import Rows"
    command = [sys.executable, "-Bc", f"{imports}; print(add(Rows(1)), len(add.stats.cache_hits))"]
    environment = os.environ | {"NUMBA_CACHE_DIR": str(clone.parent / "cache")}
    result, hits = subprocess.check_output(command, cwd=clone, env=environment, text=True).split()
    (clone / f"{module}.py").unlink()
    return int(result), hits == "1"


@pytest.mark.slow
def test_a_second_clone_compiles_only_if_a_kernel_differs(tmp_path):
    assert call_kernel(make_clone(tmp_path / "first")) == (11, False)
    shutil.rmtree(tmp_path / "first")
    assert call_kernel(make_clone(tmp_path / "edited", constant=2)) == (12, False)
    assert call_kernel(make_clone(tmp_path / "second")) == (11, True)


@pytest.mark.slow
def test_a_users_kernel_is_compiled_again_after_an_edit_and_outlasts_other_kernels(tmp_path):
    clone = make_clone(tmp_path / "clone")
    assert call_kernel(clone) == (11, False)
    assert call_kernel(clone, addend=20) == (21, False)
    assert call_kernel(clone, addend=30, module="other") == (31, False)
    assert call_kernel(clone, addend=20) == (21, True)
