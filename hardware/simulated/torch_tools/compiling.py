"""Compiles C++ files against the installed version of torch, once, into the folder of compiled kernels."""

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import torch

from harness.environment.seals import is_intact, seal_file
from harness.kernels.cache import cache_folder


class NoCompiler(Exception):
    """There is neither g++ nor the compiler that CXX names."""


class CompilerFailed(Exception):
    """A compiler has refused the sources; `reason` is its first error message."""

    def __init__(self, compiler: str, reason: str) -> None:
        super().__init__(compiler, reason)
        self.compiler = compiler
        self.reason = reason


def library_file(name: str, sources: Sequence[Path]) -> Path:
    """Return the path that a library has once it is compiled. It changes with the sources and with torch's version."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sources)).hexdigest()[:16]
    return cache_folder() / f"{name}-{torch.__version__}-{digest}.so"


def compiled(name: str, sources: Sequence[Path]) -> Path:
    """Return the file of a library; if several processes need it at the same time, one of them compiles it.

    Args:
        sources: its files, with the headers.

    Raises:
        NoCompiler, CompilerFailed: if it is missing or damaged, and cannot be built.
    """
    file = library_file(name, sources)
    if not is_intact(file):
        file.parent.mkdir(parents=True, exist_ok=True)
        with open(file.with_name(f"{name}.lock"), "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not is_intact(file):  # another process may have compiled it while this one waited for the lock
                _compile(sources, file)
    return file


def _compile(sources: Sequence[Path], file: Path) -> None:
    compiler = shutil.which(os.environ.get("CXX", "g++"))
    if compiler is None:
        raise NoCompiler
    torch_folder = Path(torch.__file__).parent
    include = torch_folder / "include"
    libraries = torch_folder / "lib"
    unfinished = file.with_suffix(f".{os.getpid()}")  # renamed at the end, so that no process loads half a file
    command = [
        *(compiler, "-std=c++20", "-O1", "-fPIC", "-shared", "-w"),
        *(f"-I{include}", f"-I{include / 'torch/csrc/api/include'}"),
        f"-D_GLIBCXX_USE_CXX11_ABI={int(torch.compiled_with_cxx11_abi())}",
        *(str(path) for path in sources if path.suffix == ".cpp"),
        *("-o", str(unfinished)),
        *(f"-L{libraries}", "-ltorch_cpu", "-lc10", f"-Wl,-rpath,{libraries}"),
    ]
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    if process.returncode:
        unfinished.unlink(missing_ok=True)
        reason = next((line for line in process.stderr.splitlines() if "error" in line), f"status {process.returncode}")
        raise CompilerFailed(compiler, reason)
    unfinished.rename(file)
    seal_file(file)
