"""Show what ranks print, in whole lines with the rank's number in front."""

import ctypes
import io
import os
import re
import sys
from typing import TextIO

from hardware.memory_file import memory_file
from harness.errors import TwinclockError

_ENDS = re.compile(rb"(?<=\n)|(?<=\r)(?!\n)")  # a carriage return ends a line that the next one overwrites
_LABELLED = re.compile(rb"\[rank\d+\] ")
_KEPT_BYTES = 2**24  # the most text that stays in memory after it was shown
_PUNCH_HOLE = 3  # mode of fallocate(2) that frees a range and keeps the size of the file


class OutputClosed(TwinclockError):
    """The program that was to read the output, such as `head`, has ended."""


class CapturedOutput:
    """A file in memory to which a rank, and the processes that it starts, write one stream.

    Args:
        target: the stream on which it is shown.
        is_shown: False to hide the rank's own lines, and show only those of the ranks that it has started.

    Attributes:
        relays: whether the rank has started ranks that write to this file too. Their lines have a prefix already.
    """

    def __init__(self, rank: int, target: TextIO, is_shown: bool = True) -> None:
        self._is_shown = is_shown
        self.relays = False
        self._prefix = f"[rank{rank}] "
        self._target = target
        self._file = memory_file(f"output of rank {rank}")
        self._shown_bytes = self._freed_bytes = 0
        self._begun = b""  # the last line so far, if it has no end yet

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
        is_complete = last or lines[-1][-1:] in (b"\r", b"\n")
        self._begun = b"" if is_complete else lines.pop()
        self._write(lines)
        if self._shown_bytes - self._freed_bytes > _KEPT_BYTES:
            free = ctypes.CDLL(None).fallocate
            free(self._file, _PUNCH_HOLE, ctypes.c_long(0), ctypes.c_long(self._shown_bytes))
            self._freed_bytes = self._shown_bytes

    def close(self) -> None:
        """Free the file."""
        os.close(self._file)

    def _write(self, lines: list[bytes]) -> None:
        """Write lines to the target, each with a rank's prefix and an end."""
        try:
            for line in lines:
                is_relayed = self.relays and _LABELLED.match(line)
                if line != b"\r" and (self._is_shown or is_relayed):
                    prefix = "" if is_relayed else self._prefix
                    end = "" if line[-1:] in b"\r\n" else "\n"
                    self._target.write(f"{prefix}{line.decode('utf-8', 'replace')}{end}")
            self._target.flush()
        except BrokenPipeError:
            raise OutputClosed("nobody reads the output any more") from None


def open_standard_streams() -> None:
    """Let `sys.stdout` and `sys.stderr` write whole lines to the files 1 and 2, in a process that was just forked."""
    for number, name in enumerate(("stdout", "stderr"), 1):
        file = io.BufferedWriter(io.FileIO(number, "w", closefd=False))
        stream = io.TextIOWrapper(file, "utf-8", "replace", line_buffering=True)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
