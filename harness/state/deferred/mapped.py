"""Reads a memory-mapped tensor directly from its file, since mapped pages count as a process's memory."""

import os
import weakref
from contextlib import suppress
from pathlib import Path

import torch


class OpenFile:
    """A file that stays readable for as long as this object lives, even if it is deleted."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._descriptor = os.open(path, os.O_RDONLY)
        weakref.finalize(self, os.close, self._descriptor)

    def read_(self, offset: int, part: torch.Tensor, first: int) -> None:
        """Fill `part` with a storage's bytes from index `first` on. The storage begins at `offset` in the file."""
        unfilled, position = memoryview(part.numpy()), offset + first
        while unfilled:
            if not (count := os.preadv(self._descriptor, [unfilled], position)):
                raise OSError(f"{self._path} has become shorter while weights were read from it")
            unfilled = unfilled[count:]
            position = position + count


class MappedFiles:
    """The files that this process has mapped. Each is opened once."""

    def __init__(self) -> None:
        self._opened: dict[tuple[str, ...], OpenFile] = {}  # by device, inode and path

    def find(self, storage: torch.UntypedStorage) -> tuple[OpenFile, int] | None:
        """Return the file that has a storage's bytes, and their offset in it; None if they are in ordinary memory."""
        address = storage.data_ptr()
        with suppress(OSError):  # only Linux has /proc/self/maps
            for line in Path("/proc/self/maps").read_bytes().splitlines():  # "start-stop rw-p offset device inode path"
                start, stop = (int(digits, 16) for digits in line.partition(b" ")[0].split(b"-"))
                if start <= address < stop:
                    _, access, offset, *file_id = os.fsdecode(line).split(maxsplit=5)
                    path = file_id[-1]  # for memory without a file, this is the inode or a name such as "[heap]"
                    is_shared = "w" in access and "s" in access  # other processes may write to the mapping
                    if is_shared or address + storage.nbytes() > stop or not path.startswith("/"):
                        return None
                    if (key := tuple(file_id)) not in self._opened:
                        self._opened[key] = OpenFile(path)
                    return self._opened[key], int(offset, 16) + address - start
        return None
