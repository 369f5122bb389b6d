"""Caches parsed files and generated data in the user's cache folder, from which they load in a fraction of the time.

An entry is a folder of NumPy arrays. It is named after the file, its size and the time of its last change, so that a
changed file is parsed again; or after the generator and its settings. Entries appear whole, by renaming a folder, and
are never changed, so that any number of processes may read and write at once. An entry that fails its checksum is
replaced.
"""

import hashlib
import os
import shutil
import tempfile
import time
import zlib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import numpy as np

from harness.data_files.cache_folder import cache
from harness.data_files.hashes import SETTLED_S

Arrays = dict[str, np.ndarray]

_FORMAT = 3  # increase this when the results of a parser or the files of an entry change
_LEAST_BYTES = 1 << 20  # smaller results are parsed as fast as they are loaded
_MOST_BYTES = 4 << 30  # the size limit of parsed files; the least recently used entries are deleted
_LEAST_GENERATED_BYTES = 8 << 20  # smaller data are generated in a few tenths of a second
_MOST_GENERATED_BYTES = 1 << 30  # generated data have their own limit, so that a sweep over seeds evicts no parsed file
_CHECKSUM = "crc32"  # the name of the file that has it
_FREE = 4  # the free disk space needed, as a multiple of the entry's size, since runs need room too


def kept(path: Path, kind: str, parse: Callable[[Path], Arrays]) -> Arrays:
    """Return the arrays that `parse` reads from a file, from the cache if possible.

    Args:
        kind: the name of the format, which distinguishes results for the same file.
    """
    entry = _locate_entry(path, kind)
    with suppress(OSError, ValueError):  # the cache has no entry, or a damaged one
        return _load(entry)
    arrays = parse(path)
    size = sum(array.nbytes for array in arrays.values())
    is_settled = time.time() - path.stat().st_ctime > SETTLED_S
    if size >= _LEAST_BYTES and is_settled and _locate_entry(path, kind) == entry:  # unchanged while it was parsed
        with suppress(OSError):  # without disk space or permission, the file is parsed again next time
            _save(entry, arrays, size, _MOST_BYTES)
    return arrays


def keep_generated(identity: tuple, generate: Callable[[], Arrays]) -> Arrays:
    """Return the arrays of `generate`, from the cache if possible.

    Args:
        identity: numbers and strings that differ whenever the arrays may.
    """
    entry = cache() / "generated" / _name_entry((identity, _FORMAT))
    with suppress(OSError, ValueError):  # the cache has no entry, or a damaged one
        return _load(entry)
    arrays = generate()
    size = sum(array.nbytes for array in arrays.values())
    if _LEAST_GENERATED_BYTES <= size <= _MOST_GENERATED_BYTES:
        with suppress(OSError):  # without disk space or permission, the data are generated again next time
            _save(entry, arrays, size, _MOST_GENERATED_BYTES)
    return arrays


def _locate_entry(path: Path, kind: str) -> Path:
    stat = path.stat()
    identity = path.resolve(), stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns, kind, _FORMAT
    return cache() / "parsed" / _name_entry(identity)


def _name_entry(identity: tuple) -> str:
    return hashlib.sha256(repr(identity).encode()).hexdigest()[:24]


def _compute_checksum(files: list[Path]) -> bytes:
    """Return a checksum of the names and contents of files."""
    checksum = 0
    for file in sorted(files):
        checksum = zlib.crc32(os.fsencode(file.name), checksum)
        with file.open("rb") as stream:
            while block := stream.read(1 << 18):
                checksum = zlib.crc32(block, checksum)
    return str(checksum).encode()


def _load(entry: Path) -> Arrays:
    """Check an entry, and load its arrays. They are copied, since mapped files would change the speed of the run."""
    files = [file for file in sorted(entry.iterdir()) if file.suffix == ".npy"]
    if not (entry / _CHECKSUM).is_file() or (entry / _CHECKSUM).read_bytes() != _compute_checksum(files):
        shutil.rmtree(entry, ignore_errors=True)
        raise ValueError(f"{entry} is damaged")
    arrays = {file.stem: np.load(file) for file in files}
    with suppress(OSError):
        os.utime(entry)  # marks the entry as recently used, for `_make_room`
    return arrays


def _save(entry: Path, arrays: Arrays, size: int, most_bytes: int) -> None:
    entry.parent.mkdir(parents=True, exist_ok=True)
    if shutil.disk_usage(entry.parent).free < _FREE * size:
        return
    _make_room(entry.parent, size, most_bytes)
    partial = Path(tempfile.mkdtemp(prefix=".partial-", dir=entry.parent))
    try:
        for name, array in arrays.items():
            np.save(partial / f"{name}.npy", array)
        (partial / _CHECKSUM).write_bytes(_compute_checksum(list(partial.iterdir())))
        partial.rename(entry)
    finally:
        shutil.rmtree(partial, ignore_errors=True)


def _make_room(folder: Path, size: int, most_bytes: int) -> None:
    """Delete the least recently used entries until `size` more bytes are within the limit."""
    entries = sorted((entry for entry in folder.iterdir()), key=lambda entry: entry.stat().st_mtime, reverse=True)
    for entry in entries:
        size += sum(file.stat().st_size for file in entry.iterdir())
        if size > most_bytes:
            shutil.rmtree(entry, ignore_errors=True)
