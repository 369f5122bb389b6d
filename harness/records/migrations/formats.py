"""The format numbers of files, and the releases that have written them."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness.errors import UserError
from twinclock_imports import VERSION

KEY = "format"  # the files of releases up to 0.20 lack this key, and have format 1
# Raise a number when an earlier release would misread the file, so that such a release refuses it.
MANIFEST_FORMAT = 2  # it holds for the other files of the run too
SWEEP_FORMAT = 2

type Release = tuple[int, ...]  # such as (0, 7)


class NewerFormat(UserError):
    """A later release has written a file."""


def check_format(content: Mapping[str, Any], newest: int, path: Path) -> None:
    """Refuse the content of a file unless its format is a number up to `newest`."""
    number = content.get(KEY, 1)
    if not isinstance(number, int):
        raise make_read_error(path, f"its {KEY} is no number")
    if number > newest:
        limit = f"Twinclock {VERSION} reads formats up to {newest}"
        raise NewerFormat(f"{path} has format {number}, but {limit}: install a newer release")


def read_release(manifest: Mapping[str, Any]) -> Release:
    """Return the release that has begun a run. A manifest that names none counts as older than all releases."""
    versions = manifest.get("versions")
    version = versions.get("twinclock", "") if isinstance(versions, dict) else ""
    return tuple(map(int, re.findall(r"\d+", str(version))[:2]))


def make_read_error(path: Path, reason: object) -> UserError:
    """Return the error for a damaged file of a run."""
    return UserError(f"{path} cannot be read ({reason}): choose another run, or run it again")
