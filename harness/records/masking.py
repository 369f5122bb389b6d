"""Takes secrets out of what identifies a run, since a renewed token gives the same result as the old one.

A value that is hidden only as a precaution stays in the identity: `key=<a UUID>` may just as well name the data, and
`style_token=sketch01` a part of the model.
"""

import re
from collections.abc import Mapping
from typing import Any

from harness.records.secret_values import PREFIX, classify_key, refer_to, replace_secrets

_MASK = "SECRET"
# Hydra escapes the braces and the colon in the overrides of a sweep's jobs.
_VARIABLE = re.compile(r"(\$\{oc\.decode:)?\$\\?\{oc\.env\\?:(?P<name>\w+)(?:,[^{}]*)?\}(?(1)\})")
_KEY_BEFORE = re.compile(r"""([\w-]+)\\?[=: ]['" ]*$""")  # as in `?token=`, `{token: ` or `--token `
_USER_BEFORE = re.compile(r"://[^/\s]*:$")  # the password of an address follows
_SIGMA_BEFORE = re.compile(r"(?i)(?<![?&\w-])sig(?:nature)?\\?=$")  # only in an address is this surely a signature
_HASH = re.compile(r" #[0-9a-f]{8}$")  # the end of a recorded placeholder


def mask_settings(settings: Any, key: str = "") -> Any:
    """Return settings with one word in place of each secret, be it a value or the placeholder of a record.

    Args:
        key: the dotted key of `settings`.

    >>> mask_settings({"token": "made-up-1", "hf_token": "${oc.env:MINE} #0123abcd", "path": "${oc.env:A} #0123abcd"})
    {'token': 'SECRET', 'hf_token': 'SECRET', 'path': '${oc.env:A} #0123abcd'}
    """
    if isinstance(settings, Mapping):
        return {name: mask_settings(child, f"{key}.{name}") for name, child in settings.items()}
    if isinstance(settings, list | tuple):
        return [mask_settings(child, key) for child in settings]
    text = replace_secrets(key, settings, refer_to)
    if not (isinstance(text, str) and "${" in text):
        return settings
    masked = _mask_variables(key, text)
    if masked == text:
        return settings
    return masked if "${" in masked else _HASH.sub("", masked)  # the hash of any other variable must stay


def mask_override(override: str) -> str:
    """Return an override, whose secrets are hidden already, with one word in place of each."""
    key, sign, value = override.partition("=")
    return key + sign + _mask_variables(key, value)


def _mask_variables(key: str, text: str) -> str:
    """Return a text with one word in place of each environment variable that certainly holds a secret."""

    def mask(match: re.Match[str]) -> str:
        before = text[: match.start()]
        nearest = _KEY_BEFORE.search(before)
        kind = classify_key(nearest[1] if nearest else key)
        if match["name"].startswith(PREFIX):  # its value was found to be a secret
            is_certain = kind not in ("ambiguous", "similar") and not _SIGMA_BEFORE.search(before)
        else:
            has_listed_name = classify_key(match["name"]) == "listed" and match["name"] != "PWD"  # that is a folder
            is_password = _USER_BEFORE.search(before) is not None and text.startswith("@", match.end())
            is_certain = kind == "listed" or has_listed_name or is_password
        return _MASK if is_certain else match[0]

    return _VARIABLE.sub(mask, text)
