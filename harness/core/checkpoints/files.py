"""Writes files that survive a crash, and explains in one sentence why a file cannot be written or read."""

import json
import os
import pickle
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

import torch

from harness.errors import UserError, unwritable

_DAMAGED = (pickle.UnpicklingError, zipfile.BadZipFile)


@contextmanager
def durable(path: Path) -> Iterator[IO[bytes]]:
    """Open a new file for writing, and flush it to disk when the block ends."""
    with writable(path):
        with path.open("wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        sync(path.parent)


def sync(folder: Path) -> None:
    """Flush the directory entries of a folder to disk."""
    descriptor = os.open(folder, os.O_RDONLY)
    with suppress(OSError):  # some file systems cannot sync a folder
        os.fsync(descriptor)
    os.close(descriptor)


def write_json(path: Path, content: Any) -> None:
    """Write a file that other ranks read after a barrier. It need not survive a crash."""
    with writable(path):
        path.write_text(json.dumps(content), encoding="utf-8")


def read_json(path: Path) -> Any:
    """Return the content of a JSON file."""
    with readable(path):
        return json.loads(path.read_text(encoding="utf-8"))


def placed_on(device: torch.device) -> Callable[[Any, str], Any]:
    """Return a `map_location` for `torch.load` that moves GPU tensors to `device` and leaves CPU tensors."""
    return lambda storage, location: storage if location == "cpu" else storage.to(device=device)


@contextmanager
def writable(path: Path) -> Iterator[None]:
    """Turn an error of the file system into a UserError."""
    try:
        yield
    except (OSError, RuntimeError) as error:
        cause: BaseException | None = error
        while cause is not None and not isinstance(cause, OSError):  # torch chains its own error to the OSError
            cause = cause.__context__
        if cause is None:
            raise
        raise UserError(unwritable(path, cause)) from error


@contextmanager
def readable(path: Path) -> Iterator[None]:
    """Turn whatever a missing or damaged file raises into a UserError."""
    try:
        yield
    except torch.OutOfMemoryError:
        raise
    except (OSError, RuntimeError, EOFError, LookupError, TypeError, ValueError, *_DAMAGED) as error:
        is_unsafe = isinstance(error, pickle.UnpicklingError)
        reason = "it is not just tensors and plain values" if is_unsafe else str(error).partition(". ")[0]
        raise UserError(f"{path} cannot be read ({reason}): restore a copy of it, or start a new run") from error
