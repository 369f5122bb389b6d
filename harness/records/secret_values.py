"""Moves tokens and passwords out of settings, into environment variables, which records hide already.

`token=abc` becomes `token=${oc.env:TWINCLOCK_SECRET_1A2B3C4D}` before anything is written. The variable is named by a
hash of its value, so every process gives a secret the same name. Workers and the jobs of a launcher inherit it.

A value is a secret if its key is in one of the lists below, or if it has the form of a credential.
"""

import os
import re
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import lru_cache
from typing import Any, Literal

lazy from hydra.core.override_parser.overrides_parser import OverridesParser
lazy from hydra.core.override_parser.types import ChoiceSweep, Override, Quote, QuotedString
lazy from hydra.errors import HydraException

from harness.environment.hidden import hide
from harness.records.canonical import digest

PREFIX = "TWINCLOCK_SECRET_"
_VARIABLE = re.compile(rf"{PREFIX}[0-9A-F]{{8}}")
# Hydra escapes the braces and the colon in the overrides of a sweep's jobs.
_REFERENCE = re.compile(
    rf"(?P<number>\$\{{oc\.decode:)?\$\\?\{{oc\.env\\?:(?P<name>{_VARIABLE.pattern})\\?\}}(?(1)\}})"
)
_KEYS = "(?:api|access|secret|private|account|auth|license|encryption|subscription|wandb|openai)_key"
_SERVICES = "hf|huggingface|hub|github|gitlab|wandb|bot|kaggle|comet|neptune|mlflow|slack|vault|jupyter"
_TOKENS = f"(?:access|auth|api|bearer|refresh|session|security|secret|{_SERVICES})_token"
_SECRET_KEY = re.compile(  # any value of these keys is a secret
    r"(?:.*_)?(?:password|passwd|pwd|db_pass|passphrase|secret|apikey|(?:access|auth|api)token|authorization"
    rf"|{_KEYS}|(?:api|access|secret)_keys)"
)
_LOGIN_KEY = re.compile(rf"token|(?:.*_)?(?:auth|credentials?|{_TOKENS}s?)")  # these are secrets, unless harmless
_HARMLESS = re.compile(r"[A-Za-z]{1,8}|\W+|<.*>|\[.*\]|.*\.(?:json|ya?ml)")  # such as cls, |, <s>, [MASK] or a file
_OTHER_KEY = re.compile(r"(?:.*_)?(?:key|pat)")  # it may name a column, so only a random value is a secret
_RANDOM = re.compile(  # a long word, or a UUID
    r"(?=[a-z]{0,19}[A-Z\d])[A-Za-z\d]{20}|[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}"
)
_PASS_KEY = re.compile(r"(?:.*_)?pass")  # it may be `forward_pass`, so only a value with a digit is a secret
# Under another `*_token`, or a key such as `hf_token_read`, a value is a secret unless it is plainly a text or a path.
_EXTENDED_KEY = re.compile(rf"(?:.*_)?(?:(?:password|{_KEYS}|{_TOKENS})_\w+|passwords|secrets)")
_OF_TOKENIZERS = re.compile(  # a key such as `pad_token`, which names a piece of text
    r"(?:.*_)?(?:pad|padding|bos|eos|sos|eot|eod|unk|unknown|oov|sep|separator|cls|class|mask|blank|start|begin|end"
    r"|stop|special|image|video|audio|first|last|next|prefix|suffix|prompt|pooling|placeholder|null|space|newline|per)"
    r"_(?:.*_)?token"
)
_TEXT_OR_PATH = re.compile(  # such as assistant, The answer is, extra_id_0, Step1:, ~/tokens or keys.txt
    r"[a-z]{1,10}|(?:[A-Za-z][a-z]* )+[a-z]+|[a-z]+_id_\d{1,2}|[A-Za-z# ]+\d?: ?"
    r"|[.~]*(?:/[\w.-]+){2,}|[.~]+/[\w.-]+|.*\.(?:txt|env|pem|toml|cfg|ini)"
)
_KNOWN_FORM = re.compile(  # the tokens of some services are secrets under any key, and within any text
    r"(?<![\w-])(?:hf_[A-Za-z\d]{30,}|gh[opsru]_\w{30,}|github_pat_\w{30,}|glpat-[\w-]{20,}|wandb_v1_\w{30,}"
    r"|sk-(?:proj-|ant-|(?=[A-Za-z\d]{30}))[\w-]{20,}|xox[abprs]-[\w-]{20,}|A[KS]IA[A-Z\d]{16}\b|AIza[\w-]{35}"
    r"|eyJ[\w-]{8,}\.eyJ[\w-]{8,}\.[\w-]{8,})"
)
_INTERPOLATION = r"\$\{[^}]*\}"
_IN_TEXT = (  # each pattern matches what precedes a secret, and then the secret
    re.compile(rf"(\w://(?:{_INTERPOLATION}|[^/\s:@$])*:)([^/\s]+)(?=@)"),  # the password of an address
    re.compile(r"(https?://)([\w-]{20,})(?=@)"),  # a token in the place of the user's name
    re.compile(r"(?i)((?:authorization|api-key|-token): (?:\w+ )?)([\w.~+/=-]{8,})"),  # a header of HTTP
    re.compile(r"(?i)(\bbearer )((?=\S*\d)[\w.~+/=-]{12,})"),  # the value of such a header
)
# A key with a value, as in the query of an address or in a database's connection string.
_ASSIGNMENT = re.compile(r"""(?<![\w-])([\w-]+)=('[^']+'|"[^"]+"|[^\s&;,'"$][^\s&;,'"]*)""")
_SMALLEST_NUMBER = 1000  # a smaller one is a count or an index

_values: dict[str, str] = {}  # the secrets that this process has met, by their variables


def is_secret(key: str, value: str) -> bool:
    """Return whether the value of a dotted key is a secret.

    >>> [is_secret(key, "abc123") for key in ["problem.token", "apiKey", "max_tokens", "pad_token", "label_key"]]
    [True, True, False, False, False]
    >>> is_secret("password", "cat"), is_secret("answer_token", "Answer:"), is_secret("key", "0123456789abcdef" * 2)
    (True, False, True)
    """
    name = _spell_name(key)
    match classify_key(key):
        case "listed":
            return bool(_SECRET_KEY.fullmatch(name)) or not _HARMLESS.fullmatch(value)
        case "extended" | "similar":
            is_text = _HARMLESS.fullmatch(value) or _TEXT_OR_PATH.fullmatch(value)
            return bool(_RANDOM.search(value) or not is_text)
        case "ambiguous":
            return any(map(str.isdigit, value)) if _PASS_KEY.fullmatch(name) else bool(_RANDOM.search(value))
    return False


@lru_cache(4096)
def classify_key(key: str) -> Literal["listed", "extended", "similar", "ambiguous", "plain"]:
    """Return whether a dotted key is in the lists, extends or resembles one there, or may name data, as `key` does."""
    name = _spell_name(key)
    if _SECRET_KEY.fullmatch(name) or _LOGIN_KEY.fullmatch(name):
        return "listed"
    if _EXTENDED_KEY.fullmatch(name):
        return "extended"
    if name.endswith("_token") and not _OF_TOKENIZERS.fullmatch(name):
        return "similar"
    return "ambiguous" if _OTHER_KEY.fullmatch(name) or _PASS_KEY.fullmatch(name) else "plain"


@lru_cache(4096)
def _spell_name(key: str) -> str:
    """Return the last part of a dotted key in lower case, with underscores between its words.

    The entries of a mapping such as `api_keys` have the mapping's name.
    """
    *_, parent, name = re.sub(r"(?<=[a-z])(?=[A-Z])|-", "_", f".{key.lstrip('+-')}").lower().split(".")
    is_entry = parent.endswith("s") and _SECRET_KEY.fullmatch(parent) and not name.startswith("_")
    return parent if is_entry else name


def hide_value(key: str, value: Any) -> Any:
    """Return a setting's value with a reference in place of each secret. The items of a list have the list's key."""
    if isinstance(value, str) and classify_key(key) == "similar":
        _values[_name_variable(value)] = value  # a stored run may refer to it, since earlier releases hid more of these
    return replace_secrets(key, value, _hide_secret)


def replace_secrets(key: str, value: Any, refer: Callable[[str], str]) -> Any:
    """Return a setting's value with `refer(secret)` in place of each secret."""
    if type(value) is int and value >= _SMALLEST_NUMBER and _SECRET_KEY.fullmatch(_spell_name(key)):
        return f"${{oc.decode:{refer(str(value))}}}"
    if not isinstance(value, str) or value in ("", "???"):
        return value
    if is_secret(key, value) and "${" not in value:
        return refer(value)
    if "@" in value or " " in value:
        for pattern in _IN_TEXT:
            value = pattern.sub(lambda match: match[0] if "${" in match[2] else match[1] + refer(match[2]), value)
    if "=" in value:
        value = _ASSIGNMENT.sub(lambda match: _replace_in_assignment(match, refer), value)
    return _KNOWN_FORM.sub(lambda match: refer(match[0]), value)


def hide_arguments(arguments: Iterable[str]) -> list[str]:
    """Return a command line with references in place of the secrets in its overrides. All other words stay as typed."""
    return [_hide_override(argument) if may_have_secret(argument) else argument for argument in arguments]


def hide_script_arguments(arguments: Iterable[str]) -> list[str]:
    """Return a script's arguments without secrets, such as the word after `--token`."""
    hidden = []
    flag = ""
    for argument in arguments:
        hidden.append(hide_value("" if argument.startswith("-") else flag, argument))
        flag = argument if argument.startswith("-") and "=" not in argument else ""
    return hidden


def write_placeholder(text: str, value: Any) -> str:
    """Return what a record stores for a hidden value: the setting as it is written, and a hash of the value."""
    return f"{text} #{digest(['a value from the environment', value])[:8]}"


def list_variables(text: str) -> list[str]:
    """Return the variables of the secrets to which a text refers, in their order."""
    return _VARIABLE.findall(text)


def find_secret(variable: str) -> str | None:
    """Return the value of a secret; None if neither the environment nor this process has it."""
    return os.environ.get(variable, _values.get(variable))


def export_secrets(text: str) -> None:
    """Put the secrets to which a text refers into the environment, as far as this process has them."""
    for variable in list_variables(text):
        if variable in _values:
            os.environ.setdefault(variable, _values[variable])


def reveal_secrets(text: str) -> str:
    """Return a text with the known secrets in place of their references, for a hash. It must not be written."""
    return _REFERENCE.sub(lambda match: find_secret(match["name"]) or match[0], text)


def mask_secrets(text: str) -> str:
    """Return a text with the word SECRET in place of each reference to a secret."""
    return _REFERENCE.sub("SECRET", text)


def refer_to(secret: str) -> str:
    """Return the reference that stands for a secret."""
    return f"${{oc.env:{_name_variable(secret)}}}"


def _name_variable(secret: str) -> str:
    return PREFIX + digest(["a secret", secret])[:8].upper()


def _hide_secret(secret: str) -> str:
    """Remember a secret, keep it out of this process's messages, and return its reference."""
    _values[_name_variable(secret)] = secret
    hide(secret, _name_variable(secret))
    return refer_to(secret)


def _replace_in_assignment(match: re.Match[str], refer: Callable[[str], str]) -> str:
    key, text = match.groups()
    if key.lower().rpartition("-")[2] in ("sig", "signature"):  # the address is signed
        return f"{key}={refer(text)}"
    is_choice = text.lower() in ("true", "false", "null", "none")
    return f"{key}={replace_secrets(key, text, refer)}" if is_secret(key, text) and not is_choice else match[0]


def may_have_secret(argument: str) -> bool:
    """Return whether an argument may be an override with a secret. This is much quicker than parsing it."""
    if argument.startswith("-") or "=" not in argument:
        return False
    has_address = "//" in argument and ("@" in argument or "?" in argument)
    return (
        has_address
        or "bearer" in argument.lower()
        or _KNOWN_FORM.search(argument) is not None
        or any(classify_key(key) != "plain" for key in re.findall(r"([\w.-]+)\s*\\?[=:]", argument))
    )


def _hide_override(override: str) -> str:
    # Hydra is imported only here, since readers of records need none of it otherwise.
    key = override.partition("=")[0]
    try:
        value = OverridesParser.create().parse_overrides([override])[0]._value
    except HydraException:  # the command reports this mistake, before it writes any file
        return override
    values = value.list if isinstance(value, ChoiceSweep) else [value]
    hidden = [_hide_parsed(key, choice) for choice in values]
    return override if hidden == values else f"{key}={','.join(map(_format_parsed, hidden))}"


def _hide_parsed(key: str, value: Any) -> Any:
    """Return a value of Hydra's parser without secrets. A text in quotes is an object with the field `text`."""
    if isinstance(value, dict):
        return {name: _hide_parsed(f"{key}.{name}", child) for name, child in value.items()}
    if isinstance(value, list):
        return [_hide_parsed(key, child) for child in value]
    return replace(value, text=hide_value(key, value.text)) if hasattr(value, "text") else hide_value(key, value)


def _format_parsed(value: Any) -> str:
    """Return a value in Hydra's syntax. It gets quotes only if it needs them."""
    if isinstance(value, dict):
        return "{" + ",".join(f"{name}:{_format_parsed(child)}" for name, child in value.items()) + "}"
    if isinstance(value, list):
        return f"[{','.join(map(_format_parsed, value))}]"
    if isinstance(value, str):
        is_plain = re.fullmatch(rf"(?:{_INTERPOLATION}|[\w/:@.+%?-])+", value, re.ASCII)
        return value if is_plain else QuotedString(value, Quote.single).with_quotes()
    return Override._get_value_element_as_str(value)
