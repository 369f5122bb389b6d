"""Downloads a file into the user's cache. It gets its name only once it is complete and has the right checksum."""

import hashlib
import http.client
import shutil
import sys
import tarfile
import tempfile
import urllib.error
import urllib.request
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TimeRemainingColumn

from harness.data_files.published import PublishedFile
from harness.environment.hidden import scrubbed
from harness.environment.screen import is_screen
from harness.environment.seals import seal_file
from harness.errors import UserError

_SILENCE_S = 30.0  # time without a byte from the server after which a download fails
_CHUNK_BYTES = 2**16


def fetch_files(source: PublishedFile, folder: Path, names: Sequence[str], field: str) -> None:
    """Download one file, or an archive with several, and store them under these names in a folder.

    Raises:
        UserError: if the download fails, or has another checksum than the published one.
    """
    try:
        with _write_whole(folder / names[0]) as first:
            if not source.is_archive:
                _download(source, first)
                return
            with tempfile.TemporaryFile(dir=folder) as archive:
                _download(source, archive)
                for name in names[1:]:
                    with _write_whole(folder / name) as file:
                        _copy_member(archive, name, file)
                _copy_member(archive, names[0], first)
    except (OSError, http.client.HTTPException) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()  # an HTTP error keeps its connection open
        fix = f"check the network, or put the file at {folder / names[0]}"
        raise UserError(f"{field}: {source.address} could not be fetched ({error}): {fix}") from error


@contextmanager
def _write_whole(place: Path) -> Iterator[IO[bytes]]:
    """Yield a temporary file beside `place`, and rename it if the block succeeds."""
    place.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=place.parent, prefix=".partial-", delete=False) as file:
        try:
            yield file
            file.flush()
            Path(file.name).replace(place)
        finally:
            Path(file.name).unlink(missing_ok=True)
    seal_file(place)


def _download(source: PublishedFile, file: IO[bytes]) -> None:
    checksum = hashlib.new(source.hash_name, usedforsecurity=False)
    columns = BarColumn(), DownloadColumn(), TimeRemainingColumn()
    bar = Progress(*columns, console=Console(stderr=True), transient=True, disable=not is_screen(sys.stderr))
    with urllib.request.urlopen(source.address, timeout=_SILENCE_S) as reply:
        announced = reply.length
        size = f" ({announced / 1e6:.3g} MB)" if announced else ""
        print(f"downloading {scrubbed(source.address)}{size}", file=sys.stderr, flush=True)
        with bar:
            task = bar.add_task("", total=announced)
            while chunk := reply.read(_CHUNK_BYTES):
                file.write(chunk)
                checksum.update(chunk)
                bar.advance(task, len(chunk))
    if announced is not None and announced != file.tell():
        raise OSError(f"the connection broke after {file.tell()} of {announced} bytes")
    if source.checksum not in (None, checksum.hexdigest()):
        raise OSError(f"its checksum is {checksum.hexdigest()}, and the published one is {source.checksum}")


def _copy_member(archive: IO[bytes], name: str, file: IO[bytes]) -> None:
    """Copy one file out of an archive whose checksum is right."""
    archive.seek(0)
    is_zip = archive.read(2) == b"PK"
    archive.seek(0)
    if is_zip:
        with zipfile.ZipFile(archive) as members, members.open(name) as member:
            shutil.copyfileobj(member, file)
        return
    with tarfile.open(fileobj=archive) as entries:
        extracted = entries.extractfile(next(entry for entry in entries if entry.name == name))
        assert extracted is not None
        shutil.copyfileobj(extracted, file)
