"""Writes files atomically: each is complete, absent or as it was, however the process ends."""

import os
import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.errors import UserError, find_remedy, unwritable

ASIDE = ".unfinished-"  # begins the name of a file or folder that is still being written
_DESCRIPTORS = ("/dev/std", "/dev/fd/", "/proc/")


@contextmanager
def replace_whole(path: Path) -> Iterator[Path]:
    """Yield a file to write, which takes the place of `path` if the block ends without an error.

    A link and the permissions stay. A pipe or a device, such as /dev/stdout, is yielded itself.
    """
    if str(path).startswith(_DESCRIPTORS) or (path.exists() and not path.is_file()):
        yield path
        return
    target = Path(os.path.realpath(path))
    if target.exists():
        target.open("ab").close()  # a rename would also replace a file that is protected against writing
    aside = target.with_name(f"{ASIDE}{secrets.token_hex(4)}{path.suffix}")  # writers choose formats by the suffix
    try:
        yield aside
        with suppress(OSError):  # the file is new, or the file system has no permissions
            shutil.copymode(target, aside)
        aside.replace(target)
    finally:
        with suppress(OSError):
            aside.unlink()


def replace_text(path: Path, text: str) -> None:
    """Write a text in UTF-8. After an error, an earlier file is as it was."""
    with replace_whole(path) as aside:
        aside.write_text(text, encoding="utf-8")


@contextmanager
def explain_unwritable(path: Path) -> Iterator[None]:
    """Turn an error in writing a report to a file or folder into a `UserError` of one sentence."""
    try:
        yield
    except BrokenPipeError:  # the reader has exited, which `status_of` handles
        raise
    except OSError as error:
        fix = f"{find_remedy(error)}name a file in a folder that you may write"
        raise UserError(f"{path} cannot be written ({error.strerror}): {fix}") from error


def add_files(folder: Path, write: Callable[[Path], object]) -> None:
    """Call `write` with a temporary folder, and move the files that it has written into `folder`.

    Raises:
        UserError: if the files cannot be written.
    """
    try:
        with TemporaryDirectory(prefix=ASIDE, dir=folder) as name:
            (probe := Path(name, "usual")).touch()  # shows the permissions that a new file usually gets here
            mode = probe.stat().st_mode
            probe.unlink()
            write(Path(name))
            for path in filter(Path.is_file, Path(name).rglob("*")):  # safetensors makes its files private
                with suppress(OSError):  # some file systems have no permissions
                    path.chmod(mode)
            for path in sorted(Path(name).iterdir()):  # an index comes after the files that it lists
                shutil.rmtree(folder / path.name, ignore_errors=True)  # a rename cannot replace a non-empty folder
                path.replace(folder / path.name)
    except OSError as error:
        raise UserError(unwritable(folder, error)) from error
