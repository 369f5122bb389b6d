"""Keeps the values that settings have taken from environment variables out of messages and paths that are recorded.

`harness.settings.from_environment` finds these values. They are stored globally, since any error may quote one.
"""

import os
import re

SHORTEST = 4  # the shortest value to hide; a shorter one would match unrelated words and numbers
_REFERENCE = re.compile(r"\$\{oc\.env:(\w+)\}")
_variables: dict[str, str] = {}  # maps each hidden value to the name of its variable


def hide(value: str, variable: str) -> None:
    """Register a value, and its `repr` form, for `scrubbed` to replace from now on."""
    if len(value) >= SHORTEST:
        _variables.update(dict.fromkeys((value, repr(value)[1:-1]), variable))


def scrubbed(text: str) -> str:
    """Return a text with `${oc.env:NAME}` in place of each hidden value. A short value must be a whole word."""
    if not _variables:
        return text
    patterns = [_REFERENCE.pattern]  # a reference that the text has already is matched, and stays as it is
    for value in sorted(_variables, key=len, reverse=True):
        patterns.append(re.escape(value) if len(value) >= 2 * SHORTEST else rf"(?<!\w){re.escape(value)}(?!\w)")

    def replaced(match: re.Match[str]) -> str:
        return f"${{oc.env:{_variables[match[0]]}}}" if match[0] in _variables else match[0]

    return re.sub("|".join(patterns), replaced, text)


def unscrubbed(text: str) -> str:
    """Undo `scrubbed`, using the current values of the environment variables."""
    return _REFERENCE.sub(lambda match: os.environ.get(match[1], match[0]), text)
