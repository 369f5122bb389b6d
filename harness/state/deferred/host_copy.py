"""Builds a model that cannot be deferred once per host. All processes of the host then memory-map that copy.

The first process to bind an abstract socket builds the model, saves it to a file without a name, and passes that file
to each process of the same user that connects. The kernel removes both when the processes end, however they end.

Such a model's constructor makes most weights with numpy, writes them from other threads, unpickles them from memory, or
keeps its layers in a cache. The file takes space in `TMPDIR`. If the model cannot be pickled, every worker builds it.
"""

import os
import pickle
import socket
import struct
import tempfile
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any

import torch
from torch import nn

from harness.environment.system import is_linux


def can_be_shared(model: nn.Module) -> bool:
    """Return whether other processes can load this model from a file: it can be pickled, and has no gradient hooks."""

    class WithoutTensors(pickle.Pickler):
        """Pickles a model without the values of its tensors."""

        def persistent_id(self, value: Any) -> int | None:
            return 0 if isinstance(value, torch.Tensor) else None

    try:
        with open(os.devnull, "wb") as nowhere:
            WithoutTensors(nowhere).dump(model)
    except Exception:  # the user's code may raise anything
        return False
    has_hooks = any(weight._backward_hooks or weight._post_accumulate_grad_hooks for weight in model.parameters())
    return is_linux() and not has_hooks


def once_a_host(key: str, build: Callable[[], nn.Module], owner: object) -> nn.Module:
    """Return a model whose tensors are mapped from the host's copy. Writes to them stay in this process.

    Args:
        key: a secret that is equal in all processes that want this model.
        owner: if this process builds the model, it serves the file for as long as this object lives.
    """
    address = f"\0twinclock-model-{key}"
    _offer_model(address, build, owner)
    with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        descriptors = socket.recv_fds(connection, 1, 1)[1] if _is_own_user(connection) else []
        for descriptor in descriptors:  # at most one
            try:
                return torch.load(f"/proc/self/fd/{descriptor}", mmap=True, weights_only=False)
            finally:
                os.close(descriptor)
    return build()  # the other process has failed, has run out of disk space, or has ended


def _offer_model(address: str, build: Callable[[], nn.Module], owner: object) -> None:
    """Build the model and serve its file at an address, unless another process has bound that address."""
    listener = socket.socket(socket.AF_UNIX)
    file = tempfile.TemporaryFile()  # noqa: SIM115 - `_serve_file` closes both
    try:
        listener.bind(address)
        listener.listen(socket.SOMAXCONN)
        torch.save(build(), file)
        file.flush()
    except BaseException as error:
        listener.close()
        with suppress(OSError):
            file.close()
        if isinstance(error, OSError | RuntimeError):  # another process has bound the socket, or the disk is full
            return
        raise
    threading.Thread(target=_serve_file, args=(listener, file), name="model of the host", daemon=True).start()
    weakref.finalize(owner, listener.shutdown, socket.SHUT_RDWR)


def _serve_file(listener: socket.socket, file: IO[bytes]) -> None:
    with listener, file, suppress(OSError):  # `shutdown` ends `accept` with an error
        while True:
            with listener.accept()[0] as connection, suppress(OSError):
                if _is_own_user(connection):
                    socket.send_fds(connection, [b"."], [file.fileno()])


def _is_own_user(connection: socket.socket) -> bool:
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("iII"))
    return struct.unpack("iII", credentials)[1] == os.geteuid()  # the peer's process, user and group ids
