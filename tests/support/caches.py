"""Saves work that thousands of tests would repeat: parsing YAML, generating the default data, compiling kernels."""

import copy
import fcntl
import functools
import gc
import io
import pickle
from pathlib import Path

from omegaconf import OmegaConf

_load = OmegaConf.load


def cache_yaml():
    """Parse each YAML file once, also outside Hydra. Files are known by their text, so tests may change them."""
    OmegaConf.load = staticmethod(_load_cached)


def _load_cached(file):
    try:
        return pickle.loads(_parsed(Path(getattr(file, "name", None) if hasattr(file, "read") else file).read_bytes()))
    except Exception:  # OmegaConf's own error names the file
        return _load(file)


@functools.cache
def _parsed(content):
    return pickle.dumps(_load(io.StringIO(content.decode())))


def compose_once():
    """Spare a command the composition in which Hydra only looks up `hydra.mode`, unless the command line sets it."""
    from hydra._internal.hydra import Hydra

    def get_mode(hydra, config_name, overrides):
        return look_up(hydra, config_name, overrides) if any("hydra.mode" in each for each in overrides) else None

    look_up, Hydra.get_mode = Hydra.get_mode, get_mode


def compile_once():
    """Let a process wait while another one compiles the same function, and then find it in numba's cache."""
    from numba.core.compiler_lock import global_compiler_lock
    from numba.core.dispatcher import Dispatcher

    def compile_in_turn(function, signature):
        if function.stats.cache_path is None:
            return compile_now(function, signature)
        with global_compiler_lock, Path(function.stats.cache_path, f"{function.__name__}.lock").open("a") as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            return compile_now(function, signature)

    compile_now, Dispatcher.compile = Dispatcher.compile, compile_in_turn


def count_frozen_once():
    """Spare each simulation a count of the frozen objects, in a process that never unfreezes them."""
    count = gc.get_freeze_count()
    gc.get_freeze_count = lambda: count


def cache_default_data():
    """Generate large synthetic data sets once. Small ones are left alone, for the tests of their seeds."""
    from harness.problems.built_in import matrix_completion, sparse_linear

    sparse_linear.sparse_rows = _cached_if(sparse_linear.sparse_rows, lambda samples, *_: samples >= 100_000)
    matrix_completion.low_rank_ratings = _cached_if(matrix_completion.low_rank_ratings, lambda users, *_: users > 6000)


def _cached_if(generate, is_large):
    cached = functools.lru_cache(2)(generate)
    return lambda *arguments: copy.deepcopy(cached(*arguments)) if is_large(*arguments) else generate(*arguments)
