"""The file of torch's `FileStore`, through which the worker processes of a run find each other."""

import os
import tempfile
from multiprocessing import util
from pathlib import Path

from hardware.real.cores.segment import Segment
from harness.environment.system import is_linux


class Rendezvous:
    """An empty file that every worker process to which it is sent can open by `path`.

    On Linux it has no name. Elsewhere it is in the folder that the fork server removes at its end.
    """

    def __init__(self) -> None:
        self._file: Segment | Path = Segment() if is_linux() else _create_named_file()

    @property
    def path(self) -> str:
        """The path of the file for this process."""
        return f"/proc/self/fd/{self._file.fd}" if isinstance(self._file, Segment) else str(self._file)

    def close(self) -> None:
        """Remove the file, unless torch has done that."""
        if isinstance(self._file, Segment):
            self._file.close()
        else:
            self._file.unlink(missing_ok=True)


def _create_named_file() -> Path:
    descriptor, path = tempfile.mkstemp(prefix="rendezvous-", dir=util.get_temp_dir())
    os.close(descriptor)
    return Path(path)
