"""Compile and load the C++ library that simulates the GPU (`native/`), which depends on the version of torch.

It is compiled when it is first needed, in about a quarter of a minute, and kept in the folder of compiled kernels.
"""

import ctypes
import os
from contextlib import suppress
from ctypes import c_char_p, c_int, c_int64, c_void_p
from functools import cache
from pathlib import Path
from unittest.mock import patch

import torch

from hardware.launcher.simulated.cuda import kernels, refusals
from hardware.simulated.torch_tools.compiling import CompilerFailed, NoCompiler, compiled
from harness.environment.torch_versions import REMEDY, is_tried
from harness.errors import UserError

_SOURCES = sorted(Path(__file__).with_name("native").iterdir())
_SIGNATURES: dict[str, tuple] = {  # the result and the arguments of the functions that do not only take and return int
    "show": (None, c_int, c_int64),
    "usage": (c_void_p, c_int),
    "adopt": (None, c_void_p),
    "pieces": (c_int64, c_void_p, c_int64),
    "out_of_memory": (c_char_p, c_int64, c_int),
    "store": (c_char_p, c_void_p),
    "resize": (c_char_p, c_void_p, c_int64),
}


class NoGpus(UserError, AssertionError, RuntimeError):
    """GPUs cannot be simulated here; code that can do without them catches this as one of torch's own errors."""


def library() -> ctypes.CDLL:
    """Load the library and return it. From then on torch has a backend for CUDA, which shows no devices yet.

    Raises:
        NoGpus: if there is no compiler, or it cannot build the library for this version of torch.
    """
    loaded = _load_once()
    if isinstance(loaded, NoGpus):
        raise loaded
    return loaded


@cache
def _load_once() -> ctypes.CDLL | NoGpus:
    try:
        native = ctypes.CDLL(str(_compile_sources()))
    except OSError as error:
        return NoGpus(f"the simulated GPU cannot be loaded into torch {torch.__version__} ({error}): {REMEDY}")
    except NoGpus as error:
        return error  # remembered, since a compiler takes long to fail
    for name, (result_type, *argument_types) in _SIGNATURES.items():
        function = getattr(native, f"twinclock_{name}")
        function.restype = result_type
        function.argtypes = argument_types
    _hide_real_gpus()
    native.twinclock_load()
    kernels.register(native)
    refusals.refuse_sparse_tensors()
    return native


def _hide_real_gpus() -> None:
    """Start NVIDIA's driver, if there is one, without devices. A call that still reaches it then fails."""
    with patch.dict(os.environ, CUDA_VISIBLE_DEVICES=""), suppress(OSError):
        ctypes.CDLL("libcuda.so.1").cuInit(0)


def _compile_sources() -> Path:
    try:
        return compiled("cuda", _SOURCES)
    except NoCompiler:
        raise NoGpus(
            "scripts for GPUs need a C++ compiler, once, and there is no g++: install it, name another in CXX, or set "
            "hardware.compute.gpu=null for a script that computes on cpu"
        ) from None
    except CompilerFailed as error:
        fix = "name another compiler in CXX" if is_tried() else REMEDY
        target = f"the simulated GPU for torch {torch.__version__}"
        raise NoGpus(f"{error.compiler} cannot compile {target} ({error.reason}): {fix}") from None
