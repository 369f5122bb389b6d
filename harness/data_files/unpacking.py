"""Decompresses files. The compression is recognised by the first bytes, whatever the file's name is."""

import bz2
import gzip
import io
import lzma
import zipfile
import zlib
from collections.abc import Callable
from typing import IO, cast

from harness.errors import UserError

try:
    from compression.zstd import ZstdError, ZstdFile
except ImportError:  # a Python that was built without libzstd still reads the other formats
    ZstdError, ZstdFile = OSError, None  # type: ignore[assignment, misc]

SUFFIXES = (".gz", ".bz2", ".xz", ".zst", ".zip")  # suffixes of compressed files
PARQUET = b"PAR1"  # the magic bytes of a Parquet file
DAMAGE = (OSError, EOFError, ValueError, RuntimeError, zlib.error, lzma.LZMAError, ZstdError, zipfile.BadZipFile)

_PACKERS: dict[bytes, Callable[[IO[bytes]], IO[bytes]]] = {
    b"\x1f\x8b": lambda file: cast(IO[bytes], gzip.GzipFile(fileobj=file, mode="rb")),
    b"BZh": bz2.BZ2File,
    b"\xfd7zXZ\x00": lzma.LZMAFile,
    b"]\x00\x00": lzma.LZMAFile,
    b"(\xb5/\xfd": lambda file: _open_zstd(file),
    b"P*M\x18": lambda file: _open_zstd(file),  # a skippable frame, with which pzstd begins
    b"PK\x03\x04": lambda file: _open_only_member(zipfile.ZipFile(file)),
}
_OTHERS = {
    b"\x04\x22M\x18": "is packed by lz4: unpack it (lz4 -d)",
    b"\x1f\x9d": "is packed by compress: unpack it (gzip -d)",
    b"7z\xbc\xaf\x27\x1c": "is a 7-Zip archive: unpack it",
    b"Rar!": "is a RAR archive: unpack it",
    b"\xd0\xcf\x11\xe0": "is an Excel workbook: save the sheet as CSV",
    PARQUET: "is a Parquet file: save it as text",
    b"\x89HDF": "is an HDF5 file: save it as text",
    b"\x93NUMPY": "is a NumPy array: save it as text",
    b"%PDF": "is a PDF: take the data as text",
}
_TAR = slice(257, 262)  # the position of a tar archive's signature


def unpacked(file: IO[bytes], allowed: bytes = b"") -> io.BufferedReader:
    """Return the decompressed bytes of a file, also if it was compressed more than once.

    Args:
        allowed: the first bytes of a format other than text that the caller reads.

    Raises:
        UserError: if the file's format is not supported. The message lacks the file's name.
        DAMAGE: now or while the bytes are read, if the file is damaged.
    """
    while True:
        stream: io.BufferedReader = io.BufferedReader(cast(io.RawIOBase, file))
        head = stream.peek(_TAR.stop)
        for begin, refusal in _OTHERS.items():
            if head.startswith(begin) and begin != allowed:
                raise UserError(refusal)
        if head[_TAR] == b"ustar":
            raise UserError("is a tar archive: unpack it (tar -xf), and name one of its files")
        packer = next((packer for begin, packer in _PACKERS.items() if head.startswith(begin)), None)
        if packer is None:
            return stream
        file = packer(stream)


def _open_zstd(file: IO[bytes]) -> IO[bytes]:
    if ZstdFile is None:
        raise UserError("is packed by zstd, and this Python was built without it: unpack it (zstd -d)")
    return cast(IO[bytes], ZstdFile(file))


def _open_only_member(archive: zipfile.ZipFile) -> IO[bytes]:
    names = [name for name in archive.namelist() if not name.endswith("/") and not name.startswith("__MACOSX/")]
    if "[Content_Types].xml" in names or "content.xml" in names:
        raise UserError("is a workbook or document of an office program: save the sheet as CSV")
    if len(names) != 1:
        listing = ", ".join(names[:5]) + (", ..." if len(names) > 5 else "")
        raise UserError(f"holds {len(names)} files ({listing}): unpack it, and name one of them")
    return archive.open(names[0])
