"""The format numbers of files, and the releases that have written them."""

import json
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
SWEEP_RELEASE = "release"  # the key of the release that has begun a sweep; one from before 0.23 has none
TUNING_FORMAT = 4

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


def read_command_file(path: Path, newest: int) -> dict[str, Any]:
    """Return the content of the file in which a sweep or a tuning has saved its command.

    Raises:
        UserError: if the file is damaged, or has a newer format.
    """
    try:
        content = json.loads(path.read_text(encoding="utf-8"))
    except OSError, ValueError:
        content = None
    if isinstance(content, dict):
        check_format(content, newest, path)
    if not (isinstance(content, dict) and isinstance(content.get("arguments"), list)):
        raise UserError(f"{path} cannot be read: restore it from a copy, or start anew without resume=")
    return content


def read_release(manifest: Mapping[str, Any]) -> Release:
    """Return the release that has begun a run. A manifest that names none counts as older than all releases."""
    versions = manifest.get("versions")
    return parse_release(versions.get("twinclock") if isinstance(versions, dict) else None)


def parse_release(version: object) -> Release:
    """Return the release of a version such as "0.23.0". None counts as older than all releases."""
    return tuple(map(int, re.findall(r"\d+", str(version))[:2]))


def make_read_error(path: Path, reason: object) -> UserError:
    """Return the error for a damaged file of a run."""
    return UserError(f"{path} cannot be read ({reason}): choose another run, or run it again")
