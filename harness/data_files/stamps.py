"""Stamps of files and folders: short strings that change when the content may have changed.

A stamp is "times|digest#content", and the last two parts may be missing. `has_changed` compares any two stamps.

    times     the sizes and time stamps of the files
    digest    two hashes: of the names, the sizes and the small files' content, and of the other files' time stamps
    content   a hash of input data, which the command has not written itself, so that a difference proves an edit

The content of large files is "~ends+whole". Stored runs may have only the hash of the sizes and ends to compare with.
"""

import glob
import hashlib
import os
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from stat import S_ISREG

from harness.data_files.hashes import hash_file
from harness.libraries import LIBRARIES

HASHED_BYTES = 4 << 20  # larger files are read only for the hash of their content
MOST_FILES = 200_000  # a folder with more files gets no stamp
UNKNOWN = "?"
MOST_HASHED_FILES = 100  # the content of a folder with more files is not read
_END_BYTES = 64 << 10  # this much is hashed at each end of a large input file
_CONTENT = "#"  # the hash of an input's content follows this mark
_DIGEST = "|"
_PARTIAL = "~"  # begins a hash that covers only a part of the content
_WHOLE = "+"  # the hash of the whole content follows this mark, after a partial one
_SKIPPED = {"__pycache__", ".git"}


def stamp(path: Path) -> str:
    """Return a small file's content hash, or a large file's size and time stamps; "" if there is no file."""
    try:
        if not path.is_file():
            return ""
        status = path.stat()
        return status_stamp(status) if status.st_size > HASHED_BYTES else hashlib.sha256(path.read_bytes()).hexdigest()
    except OSError:
        return ""


def status_stamp(status: os.stat_result) -> str:
    """Return a file's size and time stamps. Unlike the modification time, no program can set the change time back."""
    return f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"


def joined(stamps: Iterable[str]) -> str:
    """Combine several stamps into one."""
    digest = hashlib.sha256()
    for part in stamps:
        digest.update(os.fsencode(part) + b"\0")
    return digest.hexdigest()[:24]


def file_stamp(path: str) -> str:
    """Return the `stamp` of a Python file, and the `status_stamp` of any other, without reading it."""
    if path.endswith(".py"):
        return stamp(Path(path))
    try:
        status = os.stat(path)
    except OSError:
        return ""
    return status_stamp(status) if S_ISREG(status.st_mode) else ""


def listing_stamp(folder: str) -> str:
    """Return a stamp of the names in a folder and of the files directly in it."""
    try:
        names = sorted(set(os.listdir(folder)) - _SKIPPED)
    except OSError:
        return ""
    return joined(f"{name} {file_stamp(os.path.join(folder, name))}" for name in names)


def tree_stamp(pattern: str, skipped: str) -> str:
    """Return a stamp of the files at or below a path or pattern, except below `skipped`; `UNKNOWN` for too many."""
    files = list(islice(_list_tree(pattern, skipped), MOST_FILES + 1))
    if len(files) > MOST_FILES:
        return UNKNOWN
    return joined(f"{file} {file_stamp(file)}" for file in sorted(files))


def input_stamp(pattern: str, skipped: str) -> str:
    """Return the `tree_stamp` of an input file, folder or pattern, with a hash of its content.

    The hash is the same for a copy on any host.
    """
    return add_content(tree_stamp(pattern, skipped), pattern, skipped)


def add_content(stamp: str, pattern: str, skipped: str) -> str:
    """Return the time stamps of a file, folder or pattern, followed by a hash of its content."""
    return f"{stamp}{_CONTENT}{_hash_content(pattern, skipped)}"


def add_digest(times: str, entry: str, skipped: str = os.devnull) -> str:
    """Add a digest to the stamp of an entry such as "list:PATH". It stays equal if a small file is saved unchanged."""
    kind, _, path = entry.partition(":")
    is_code = kind == "file" and path.endswith(".py")  # its stamp is a hash already
    if kind not in ("file", "list", "tree") or times in ("", UNKNOWN) or is_code:
        return times
    try:
        if kind == "list":
            files = [os.path.join(path, name) for name in set(os.listdir(path)) - _SKIPPED]
        else:
            files = list(_list_tree(path, skipped))
        return f"{times}{_DIGEST}{_digest_files(files, path)}"
    except OSError:
        return times


def has_digest(stamp: str) -> bool:
    """Return whether `add_digest` has added to a stamp."""
    return _DIGEST in stamp


def get_content(stamp: str) -> str:
    """Return the hash of the content in a stamp; "" if it has none."""
    return stamp.partition(_CONTENT)[2]


def select_content(stamp: str) -> str:
    """Return a stamp without its time stamps, which is the same for a copy on any host."""
    return _CONTENT + get_content(stamp)


def has_whole_content(stamp: str) -> bool:
    """Return whether a stamp has a hash of all the content."""
    content = get_content(stamp)
    return bool(content) and (_WHOLE in content or not content.startswith(_PARTIAL))


def has_other_content(then: str, now: str) -> bool:
    """Return whether the hashes of the content differ, of those that both stamps have.

    >>> has_other_content("#~ends+abc", "#~ends+def"), has_other_content("#~ends", "#~ends+def")
    (True, False)
    """
    hashes = zip(get_content(then).split(_WHOLE), get_content(now).split(_WHOLE), strict=False)
    return any(earlier != later for earlier, later in hashes)


def has_changed(then: str, now: str, has_moved: bool = False) -> bool:
    """Return whether two stamps of one path differ. Time stamps do not count where the content decides.

    >>> has_changed("monday#abc", "friday#abc"), has_changed("monday#~abc", "friday#~abc")
    (False, True)
    >>> has_changed("monday", "monday#abc"), has_changed("monday#abc", "monday#def")
    (False, True)

    Args:
        has_moved: whether the files now lie at another path, so that their time stamps prove nothing.
    """
    times_then, digest_then, content_then = _split_stamp(then)
    times_now, digest_now, content_now = _split_stamp(now)
    if content_then and content_now:
        if has_other_content(then, now):
            return True
        if has_whole_content(then) and has_whole_content(now):  # only then do equal hashes prove equal content
            return False
    if digest_then and digest_now:
        # The second hash is of time stamps. It says nothing about moved files, and nothing new about untouched ones.
        if has_moved or times_then == times_now:
            return digest_then[0] != digest_now[0]
        return digest_then != digest_now
    return times_then != times_now and not has_moved


def _split_stamp(stamp: str) -> tuple[str, list[str], str]:
    """Return a stamp's times, the two hashes of its digest, and its content hash. Missing parts are empty."""
    rest, _, content = stamp.partition(_CONTENT)
    times, *digest = rest.split(_DIGEST)
    return times, digest, content


def _digest_files(files: list[str], root: str) -> str:
    """Return the digest of files. Rare types are read first, so that a `stats.json` is read among many pictures."""
    suffixes = {file: os.path.splitext(file)[1] for file in files}
    counts = Counter(suffixes.values())
    base = root if os.path.exists(root) else os.path.commonpath(files or [root])  # `root` may be a glob pattern
    contents = []  # for the first hash: each file's relative name, and the hash of its content or else its size
    times = []  # for the second hash: the time stamps of the files that are not read
    left_bytes = HASHED_BYTES
    for number, file in enumerate(sorted(files, key=lambda file: (counts[suffixes[file]], file))):
        contents.append(file.removeprefix(base))
        if not os.path.isfile(file):
            continue
        status = os.stat(file)
        may_be_secret = os.path.basename(file).startswith(".") or file.startswith("/run/secrets/")
        fits = number < MOST_HASHED_FILES and status.st_size <= left_bytes
        if file.endswith(".py") or (fits and not may_be_secret):  # code is always hashed, other hidden files never
            left_bytes -= status.st_size
            contents.append(stamp(Path(file)))
        else:
            contents.append(str(status.st_size))
            # uv links one installed file into many environments, and each new link renews the change time.
            times.append(str(status.st_mtime_ns) if file.startswith(LIBRARIES) else status_stamp(status))
    return f"{joined(contents)}{_DIGEST}{joined(times)}"


def _hash_content(pattern: str, skipped: str) -> str:
    files = sorted(islice(filter(os.path.isfile, _list_tree(pattern, skipped)), MOST_HASHED_FILES + 1))
    if len(files) > MOST_HASHED_FILES:  # the mark alone says that no content was read
        return _PARTIAL
    try:
        if sum(map(os.path.getsize, files)) <= HASHED_BYTES:
            return joined(stamp(Path(file)) for file in files)
        return _PARTIAL + joined(map(_hash_ends, files)) + _WHOLE + joined(map(hash_file, files))
    except OSError:
        return _PARTIAL


def _hash_ends(path: str) -> str:
    size = os.path.getsize(path)
    with open(path, "rb") as file:
        beginning = file.read(_END_BYTES)
        file.seek(max(0, size - _END_BYTES))
        end = file.read(_END_BYTES)
    return f"{size} {hashlib.sha256(beginning + end).hexdigest()}"


def _list_tree(pattern: str, skipped: str) -> Iterator[str]:
    roots = [pattern] if os.path.exists(pattern) else sorted(glob.glob(pattern))
    for root in roots:
        yield from _walk_files(root, skipped)


def _walk_files(root: str, skipped: str) -> Iterator[str]:
    yield root
    visited = {os.path.realpath(skipped)}
    for folder, folders, names in os.walk(root, followlinks=True):
        real_folder = os.path.realpath(folder)
        is_listed = real_folder not in visited and "pyvenv.cfg" not in names  # skip loops of links, and venvs
        visited.add(real_folder)
        folders[:] = sorted(set(folders) - _SKIPPED) if is_listed else []  # `os.walk` enters only these
        yield from (os.path.join(folder, name) for name in names if is_listed)
