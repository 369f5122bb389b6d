"""Functions of simulated CUDA with the arguments and results of earlier versions."""

import ctypes
from tempfile import TemporaryFile
from typing import IO, Any

from hardware.launcher.simulated.cuda.driver import make_counters
from hardware.launcher.simulated.cuda.patches import as_on_cuda


def shared_counters(num_hosts: int) -> IO[bytes]:
    """Return the counters of memory that `Driver` takes."""
    file = TemporaryFile()  # noqa: SIM115 - the caller keeps it
    make_counters(file, num_hosts)
    return file


def cudas_error(native: ctypes.CDLL, memory_bytes: int, operator: Any, error: Exception) -> Exception:
    """Call `as_on_cuda`, which knows the GPU's memory without being told."""
    return as_on_cuda(native, operator, error)
