"""Finds data sets on this computer, or downloads them. The other modules of this package read them.

A data set is a path, an http(s) address, or a name on the LIBSVM page (Chang and Lin, ACM TIST 2011,
https://www.csie.ntu.edu.tw/~cjlin/libsvmtools/datasets). It is searched for as given, then in the folders of
TWINCLOCK_DATA, then in the user's cache, each with and without the suffix of a compressed file. Nothing is downloaded
unless the user asks for it.
"""

import hashlib
import http.client
import os
import shutil
import tempfile
import unicodedata
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from harness.data_files.unpacking import SUFFIXES
from harness.environment.seals import is_cut_off, seal_file
from harness.errors import UserError

_SILENCE_S = 30.0  # time without a byte from the server after which a download fails
_PAGE = "https://www.csie.ntu.edu.tw/~cjlin/libsvmtools/datasets/binary/"
_ADULT_AND_WEB = [f"a{part}a" for part in range(1, 10)] + [f"w{part}a" for part in range(1, 9)]
_COMPRESSED = (
    "covtype.libsvm.binary covtype.libsvm.binary.scale gisette_scale gisette_scale.t ijcnn1 ijcnn1.t news20.binary "
    "rcv1_train.binary rcv1_test.binary real-sim"
)
_ON_PAGE = {  # maps a data set's name to its file on the LIBSVM page
    "mushrooms": "mushrooms",
    **{name + suffix: name + suffix for name in _ADULT_AND_WEB for suffix in ("", ".t")},
    **{name: name + ".bz2" for name in _COMPRESSED.split()},
}


def find(path: str, download: bool, field: str = "problem.path") -> Path:
    """Return the path of a data set on this computer.

    Args:
        path: a path, an http(s) address, or a name on the LIBSVM page; with or without the suffix of a compressed file.
        download: whether to download the data set into the user's cache if it is not found and its address is known.
        field: the setting to name in an error.

    Raises:
        UserError: if the data set is not found, or cannot be downloaded; the message names every place searched.
    """
    if Path(os.path.expanduser(path)).is_dir():
        raise UserError(f"{field}={path!r} is a folder: name a file in it")
    address = _address(path)
    places = _places(path)
    for place in places:
        for candidate in _spellings(place):
            if candidate.is_file() and not is_cut_off(candidate):
                return candidate
            if candidate.is_file() and not (address and download):
                fix = "set problem.download=true to fetch it again"
                raise UserError(f"{field}={path!r} is cut off in the cache, at {candidate}: {fix}")
    if address and download:
        return _fetch(address, cache() / _cached_name(path, address), field)
    looked = ", ".join(str(place) for place in places)
    fix = f"set problem.download=true to fetch {address}" if address else "name its folder in TWINCLOCK_DATA"
    raise UserError(
        f"{field}={path!r} is at none of {looked} (nor there with {', '.join(SUFFIXES)}): put it there, or {fix}"
    )


def find_folder(path: str, field: str = "problem.path") -> Path:
    """Return the path of a folder of data: as given, in the folders of TWINCLOCK_DATA, or in the cache.

    Raises:
        UserError: if the folder is not found; the message names every place searched.
    """
    places = _places(path)
    found = next((place for place in places if place.is_dir()), None)
    if found is None:
        if packed := next((place for place in places if place.is_file()), None):
            raise UserError(f"{field}={path!r} is the file {packed}: unpack it, and name its folder")
        looked = ", ".join(str(place) for place in places)
        where = "" if looked == path else f", looked for at {looked}"
        raise UserError(f"{field}={path!r} is not a folder{where}: put it there, or name another one")
    return found


def _address(path: str) -> str | None:
    if _is_address(path):
        return path
    return _PAGE + _ON_PAGE[_plain(path)] if _plain(path) in _ON_PAGE else None


def _is_address(path: str) -> bool:
    return urlsplit(path).scheme in ("http", "https")


def _places(path: str) -> list[Path]:
    if _is_address(path):
        return [cache() / _cached_name(path, path)]
    folders = [folder for folder in os.environ.get("TWINCLOCK_DATA", "").split(os.pathsep) if folder]
    given = Path(os.path.expanduser(path))
    return list(dict.fromkeys([given.absolute(), *(Path(folder) / given for folder in folders), cache() / given]))


def _cached_name(path: str, address: str) -> str:
    name = Path(urlsplit(address).path).name
    if not _is_address(path):
        return name
    # Different addresses may end in the same name.
    return f"{hashlib.sha256(address.encode()).hexdigest()[:12]}-{name}"


def cache() -> Path:
    """Return the folder of the user's cache for this program, which need not exist."""
    folder = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    if folder.startswith("~"):  # the user's home is unknown, as in some containers
        folder = os.path.join(tempfile.gettempdir(), f"cache-{os.getuid()}")
    return Path(folder) / "twinclock"


def _plain(name: str) -> str:
    for suffix in SUFFIXES:
        name = name.removesuffix(suffix)
    return name


def _spellings(place: Path) -> Iterator[Path]:
    """Yield a path as given, then with the other suffixes, each also with accents in composed and decomposed form."""
    plain = _plain(place.name)
    for each in (place, *(place.with_name(plain + suffix) for suffix in ("", *SUFFIXES))):
        yield each
        yield from (Path(unicodedata.normalize(form, str(each))) for form in ("NFC", "NFD") if not str(each).isascii())


def _fetch(address: str, place: Path, field: str) -> Path:
    """Download to a temporary file beside `place`, then rename it, so that no reader sees half a file."""
    partial = None
    try:
        place.parent.mkdir(parents=True, exist_ok=True)
        with (
            urllib.request.urlopen(address, timeout=_SILENCE_S) as reply,
            tempfile.NamedTemporaryFile(dir=place.parent, prefix=".partial-", delete=False) as file,
        ):
            partial = Path(file.name)
            shutil.copyfileobj(reply, file)
        announced = reply.headers["Content-Length"]
        if announced is not None and int(announced) != partial.stat().st_size:
            raise OSError(f"the connection broke after {partial.stat().st_size} of {announced} bytes")
        partial.replace(place)
        seal_file(place)
    except (OSError, http.client.HTTPException) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()  # an HTTP error keeps its connection open
        raise UserError(
            f"{field}: {address} could not be fetched ({error}): check the network, or put the file at {place}"
        ) from error
    finally:
        if partial:
            partial.unlink(missing_ok=True)
    return place
