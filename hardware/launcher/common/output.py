"""Show what ranks print, in whole lines with the rank's number in front."""

import ctypes
import os
import re
from typing import TextIO

from hardware.memory_file import memory_file
from harness.errors import TwinclockError

_ENDS = re.compile(rb"(?<=\n)|(?<=\r)(?!\n)")  # a carriage return ends a line that the next one overwrites
_KEPT_BYTES = 2**24  # the most text that stays in memory after it was shown
_PUNCH_HOLE = 3  # mode of fallocate(2) that frees a range and keeps the size of the file


class OutputClosed(TwinclockError):
    """The program that was to read the output, such as `head`, has ended."""


class Output:
    """A file in memory to which a rank, and the processes that it starts, write one stream.

    Args:
        target: the stream on which it is shown.
    """

    def __init__(self, rank: int, target: TextIO) -> None:
        self._prefix, self._target = f"[rank{rank}] ", target
        self._file = memory_file(f"output of rank {rank}")
        self._shown_bytes = self._freed_bytes = 0
        self._begun = b""  # a line without an end

    @property
    def path(self) -> str:
        """A path under which other processes can open the file."""
        return f"/proc/{os.getpid()}/fd/{self._file}"

    def writer(self) -> int:
        """Return a file descriptor that appends."""
        return os.open(self.path, os.O_WRONLY | os.O_APPEND)

    def show(self, last: bool) -> None:
        """Show the lines that were written since the last call.

        Args:
            last: whether to show a line without an end too.

        Raises:
            OutputClosed: if no program reads them any more.
        """
        new_bytes = os.fstat(self._file).st_size - self._shown_bytes
        if not new_bytes and not (last and self._begun):
            return
        text = self._begun + os.pread(self._file, new_bytes, self._shown_bytes)
        self._shown_bytes += new_bytes
        lines = [line for line in _ENDS.split(text) if line]
        whole = last or lines[-1][-1:] in (b"\r", b"\n")
        self._begun = b"" if whole else lines.pop()
        self._write(lines)
        if self._shown_bytes - self._freed_bytes > _KEPT_BYTES:
            free = ctypes.CDLL(None).fallocate
            free(self._file, _PUNCH_HOLE, ctypes.c_long(0), ctypes.c_long(self._shown_bytes))
            self._freed_bytes = self._shown_bytes

    def close(self) -> None:
        """Free the file."""
        os.close(self._file)

    def _write(self, lines: list[bytes]) -> None:
        try:
            for line in lines:
                if line != b"\r":
                    end = "" if line[-1:] in b"\r\n" else "\n"
                    self._target.write(f"{self._prefix}{line.decode('utf-8', 'replace')}{end}")
            self._target.flush()
        except BrokenPipeError:
            raise OutputClosed("nobody reads the output any more") from None
