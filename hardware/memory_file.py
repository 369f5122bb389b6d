"""Files in memory that have no name in the file system."""

import ctypes
import os
import tempfile

from harness.environment.system import is_linux

_CLOSE_ON_EXEC = 1  # MFD_CLOEXEC of linux/memfd.h


def memory_file(name: str) -> int:
    """Return the descriptor of a new empty file in memory. The name appears only in /proc.

    Off Linux it is a deleted temporary file: macOS's own shared memory can neither grow nor be read as a file.
    """
    if not is_linux():
        with tempfile.TemporaryFile() as file:
            return os.dup(file.fileno())
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, _CLOSE_ON_EXEC)
    # conda-forge's Python lacks os.memfd_create, even on systems that have the call
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), _CLOSE_ON_EXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "memfd_create failed")
    return int(descriptor)
