"""Send messages between the launcher and a rank's process, through a pipe each way."""

import marshal
import os
from typing import Any

_LENGTH_BYTES = 8  # the size of the length prefix of each message
_READ_BYTES = 2**16
_CLOSED = -1


class Ended(Exception):
    """The process at the other end has ended."""


class Wire:
    """One end of a connection for messages of Python's plain types. It takes the file descriptors of both pipes."""

    def __init__(self, reads: int, writes: int) -> None:
        self._reads = reads
        self._writes = writes

    def send(self, message: Any) -> None:
        """Send a message; wait while the pipe is full."""
        body = marshal.dumps(message)
        data = memoryview(len(body).to_bytes(_LENGTH_BYTES, "little") + body)
        try:
            while data:
                data = data[os.write(self._writes, data) :]
        except BrokenPipeError:
            raise Ended from None

    def receive(self) -> Any:
        """Wait for the next message and return it. The other end waits for an answer before it sends another one."""
        data = self._read()
        missing = int.from_bytes(data[:_LENGTH_BYTES], "little") + _LENGTH_BYTES - len(data)
        if missing:
            pieces = [data]
            while missing:
                pieces.append(self._read())
                missing -= len(pieces[-1])
            data = b"".join(pieces)
        return marshal.loads(memoryview(data)[_LENGTH_BYTES:])

    def hang_up(self) -> None:
        """Let the other end find the connection closed. The descriptor stays valid, since other threads may use it."""
        reads, writes = os.pipe()
        os.dup2(writes, self._writes)  # closes the real pipe, and puts one without a reader in its place
        os.close(reads)
        os.close(writes)

    def close(self) -> None:
        """Close both pipes."""
        for end in {self._reads, self._writes} - {_CLOSED}:
            os.close(end)
        self._reads = self._writes = _CLOSED

    def _read(self) -> bytes:
        data = os.read(self._reads, _READ_BYTES)
        if not data:
            raise Ended
        return data


def wire() -> tuple[Wire, Wire]:
    """Return the two ends of a new connection."""
    up_reads, up_writes = os.pipe()
    down_reads, down_writes = os.pipe()
    return Wire(up_reads, down_writes), Wire(down_reads, up_writes)
