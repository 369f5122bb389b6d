"""Brings a calibration into today's form. Up to release 0.4 it was measured as a whole, and only with gloo."""

from collections.abc import MutableMapping
from typing import Any

_GROUPS = ("memory", "compute", "network", "protocol", "machine")


def migrate_calibration_(content: MutableMapping[Any, Any], text: str) -> None:
    """Give a complete calibration of those releases the group `measured`, with which a file ends today.

    Args:
        text: the file, in which only a later release has marked placeholders.
    """
    is_later = "measured" in content or "shared_memory" in content or "assumed until a command needs it" in text
    if not is_later and text.endswith("\n") and all(content.get(group) for group in _GROUPS):
        content["measured"] = {"was_disturbed": False}
