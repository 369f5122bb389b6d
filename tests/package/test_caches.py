"""A damaged file in a cache is made again. The tests of data sets and calibrations cover their own caches."""

import ctypes
import os
import shutil

import numba
import numpy as np
import pytest
from numba import njit

import harness.kernels  # noqa: F401 - every module with compiled code imports it
from hardware.launcher.simulated.cuda.stand_ins import nvidia_smi
from hardware.simulated.torch_tools.compiling import compiled
from harness.data_files.tokens import Tokens, cached_shard
from harness.records import accuracy, stored_calibration


def cut_off(path):
    os.truncate(path, path.stat().st_size // 8 * 4)


def fill_with_zeros(path):
    content = path.read_bytes()
    path.write_bytes(content[: len(content) // 2].ljust(len(content), b"\0"))


def empty(path):
    path.write_bytes(b"")


DAMAGES = pytest.mark.parametrize("damage", [cut_off, fill_with_zeros, empty])


def double(number):
    return 2 * number


@DAMAGES
@pytest.mark.parametrize("pattern", ["test_*.nbc", "test_*.nbi", ".seal-*"])
def test_a_kernel_is_compiled_again_and_then_found_in_the_cache(pattern, damage, tmp_path, monkeypatch):
    def count_hits():
        function = njit(cache=True)(double)
        assert function(21) == 42
        return sum(function.stats.cache_hits.values())

    monkeypatch.setattr(numba.config, "CACHE_DIR", str(tmp_path))
    assert [count_hits(), count_hits()] == [0, 1]
    (file,) = tmp_path.rglob(pattern)
    damage(file)
    assert [count_hits(), count_hits()] == [0, 1]


def read_second(numbers):
    return numbers[1]


def test_code_with_bounds_checks_and_code_without_do_not_replace_each_other_in_the_cache(tmp_path, monkeypatch):
    first_of_two = np.arange(2)[:1]
    monkeypatch.setattr(numba.config, "CACHE_DIR", str(tmp_path))
    for num_hits in (0, 1):
        monkeypatch.setattr(numba.config, "BOUNDSCHECK", 1)
        with pytest.raises(IndexError):
            njit(cache=True)(read_second)(first_of_two)
        monkeypatch.setattr(numba.config, "BOUNDSCHECK", None)
        unchecked = njit(cache=True)(read_second)
        assert unchecked(first_of_two) == 1 and sum(unchecked.stats.cache_hits.values()) == num_hits


@DAMAGES
@pytest.mark.skipif(shutil.which("g++") is None, reason="needs a C++ compiler, g++")
def test_a_library_is_compiled_again(damage, tmp_path, monkeypatch):
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    (source := tmp_path / "answer.cpp").write_text('extern "C" int answer() { return 42; }')
    whole = (file := compiled("answer", [source])).read_bytes()
    damage(file)
    assert compiled("answer", [source]).read_bytes() == whole and ctypes.CDLL(str(file)).answer() == 42


@DAMAGES
def test_tokens_are_written_again_and_only_then(damage, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    damage(cached_shard("key", [range(1, 101)]).path)
    for parts in ([range(1, 101)], [lambda: pytest.fail("the tokens were computed again")]):
        tokens = Tokens([cached_shard("key", parts)])
        assert tokens.read(0, len(tokens)).tolist() == [*range(1, 101)]


def test_tokens_of_an_earlier_version_are_kept(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (tmp_path / "twinclock/tokens").mkdir(parents=True)
    (tmp_path / "twinclock/tokens/key").write_bytes(bytes(40))
    assert cached_shard("key", []).num_tokens == 10


def test_the_simulated_nvidia_smi_is_written_again(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))
    nvidia_smi.install(tmp_path, "{}")
    (program,) = tmp_path.glob("*/nvidia-smi")
    whole = program.read_text()
    cut_off(program)
    nvidia_smi.install(tmp_path, "{}")
    assert program.read_text() == whole and os.access(program, os.X_OK)


@DAMAGES
def test_damaged_errors_of_the_twin_count_as_not_measured(damage, tmp_path):
    with stored_calibration.at(tmp_path / "calibration.yaml"):
        unknown = accuracy.sentence("sim_here", "ddp", "cnn", 2)
        accuracy.keep([accuracy.TwinCase("ddp", "cnn", 2, 0.1)])
        assert accuracy.sentence("sim_here", "ddp", "cnn", 2) != unknown
        damage(accuracy.path())
        assert accuracy.sentence("sim_here", "ddp", "cnn", 2) == unknown
