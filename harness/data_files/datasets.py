"""Finds data sets on this computer, or downloads them. The other modules of this package read them.

A data set is a path, an http(s) address, or a name of `published.py`. It is searched for as given, then in the folders
of TWINCLOCK_DATA, then in the user's cache, each with and without the suffix of a compressed file. Nothing is
downloaded unless the user asks for it.
"""

import hashlib
import os
import unicodedata
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from harness.data_files.cache_folder import cache
from harness.data_files.downloads import fetch_files
from harness.data_files.published import SOURCES, PublishedFile
from harness.data_files.unpacking import SUFFIXES
from harness.environment.claims import claim
from harness.environment.seals import is_cut_off
from harness.errors import UserError

_DEBIAN = Path("/usr/share/datasets")  # where packages such as dataset-fashion-mnist put their folders
_TORCHVISION = {"mnist": "MNIST/raw", "fashion-mnist": "FashionMNIST/raw"}  # the folders below its root


def find(path: str, download: bool, field: str = "problem.path") -> Path:
    """Return the path of a data set on this computer.

    Args:
        path: a path, an http(s) address, or a name of `published.py`; with or without the suffix of a compressed file.
        download: whether to download the data set into the user's cache if it is not found and its address is known.
        field: the setting to name in an error.

    Raises:
        UserError: if the data set is not found, or cannot be downloaded; the message names every place searched.
    """
    if Path(os.path.expanduser(path)).is_dir():
        raise UserError(f"{field}={path!r} is a folder: name a file in it")
    with claim("downloads"):  # a job beside this one may be fetching the file
        return _find_or_fetch(path, download, field)


def locate(path: str) -> Path:
    """Return the file or folder that `find` or `find_folder` gives without a download; else the path itself."""
    with suppress(UserError):
        return _find_or_fetch(path, False, "path")
    with suppress(UserError):
        return find_folder(path)
    return Path(os.path.expanduser(path))


def _find_or_fetch(path: str, download: bool, field: str) -> Path:
    name, source = _find_source(path)
    places = _list_places(path)
    for place in places:
        for candidate in _list_spellings(place):
            if candidate.is_file() and not is_cut_off(candidate):
                return candidate
            if candidate.is_file() and not (source and download):
                fix = "set problem.download=true to fetch it again"
                raise UserError(f"{field}={path!r} is cut off in the cache, at {candidate}: {fix}")
    if source and download:
        members = [member for member in SOURCES if SOURCES[member] == source]  # all files that share this download
        fetch_files(source, cache(), members if source.is_archive else [name], field)
        return cache() / name
    looked = ", ".join(str(place) for place in places)
    fix = f"set problem.download=true to fetch {source.address}" if source else "name its folder in TWINCLOCK_DATA"
    suffixes = ", ".join(SUFFIXES)
    raise UserError(f"{field}={path!r} is at none of {looked} (nor there with {suffixes}): put it there, or {fix}")


def find_folder(path: str, field: str = "problem.path", download: bool = False) -> Path:
    """Return the path of a folder of data: as given, in the folders of TWINCLOCK_DATA, in the cache, or Debian's.

    The current folder and those of TWINCLOCK_DATA may also be roots of torchvision.

    Args:
        download: whether to download the missing files of a folder of `published.py`.

    Raises:
        UserError: if the folder is not found; the message names every place searched.
    """
    places = _list_places(path)
    names = [name for name in SOURCES if name.startswith(f"{path}/")]  # the folder's files, if it is a published one
    if names:
        places.insert(-1, _DEBIAN / path)  # before the cache, which is the last place
    if path in _TORCHVISION:
        places += _list_places(_TORCHVISION[path])[:-1]  # without the cache
    folder = next((place for place in places if place.is_dir()), None)
    if names and folder in (None, cache() / path):  # a download may have ended between two files
        if folder is None and not download:
            looked = ", ".join(map(str, places))
            raise UserError(f"{field}={path!r} is at none of {looked}: put it there, or set problem.download=true")
        files = [find(name, download, field) for name in names]
        return files[0].parent
    if folder is None:
        if packed := next(filter(Path.is_file, places), None):
            raise UserError(f"{field}={path!r} is the file {packed}: unpack it, and name its folder")
        looked = ", ".join(str(place) for place in places)
        where = "" if looked == path else f", looked for at {looked}"
        raise UserError(f"{field}={path!r} is not a folder{where}: put it there, or name another one")
    return folder


def _find_source(path: str) -> tuple[str, PublishedFile | None]:
    """Return the name under which the cache keeps a data set, and where it is downloaded from, if that is known."""
    if _is_address(path):
        return _name_download(path), PublishedFile(path)
    for name, source in SOURCES.items():
        if _strip_suffixes(name) == _strip_suffixes(path):
            return name, source
    return path, None


def _name_download(address: str) -> str:
    # Different addresses may end in the same name.
    return f"{hashlib.sha256(address.encode()).hexdigest()[:12]}-{Path(urlsplit(address).path).name}"


def _is_address(path: str) -> bool:
    return urlsplit(path).scheme in ("http", "https")


def _list_places(path: str) -> list[Path]:
    if _is_address(path):
        return [cache() / _name_download(path)]
    folders = [folder for folder in os.environ.get("TWINCLOCK_DATA", "").split(os.pathsep) if folder]
    expanded = Path(os.path.expanduser(path))
    places = [expanded.absolute(), *(Path(folder) / expanded for folder in folders), cache() / expanded]
    return list(dict.fromkeys(places))


def _strip_suffixes(name: str) -> str:
    for suffix in SUFFIXES:
        name = name.removesuffix(suffix)
    return name


def _list_spellings(place: Path) -> Iterator[Path]:
    """Yield a path as given, then with the other suffixes, each also with accents in composed and decomposed form."""
    plain = _strip_suffixes(place.name)
    for spelling in (place, *(place.with_name(plain + suffix) for suffix in ("", *SUFFIXES))):
        yield spelling
        if not str(spelling).isascii():
            yield from (Path(unicodedata.normalize(form, str(spelling))) for form in ("NFC", "NFD"))
