"""Lists the defaults in the classes of components. A manifest records them, for `harness/records/class_defaults.py`."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import MISSING, Field, fields, is_dataclass
from typing import Any

from harness.records.canonical import plain
from harness.settings.build import class_path, setting_names
from twinclock_imports.users_modules import is_ours


def list_class_defaults(component: Any, stated: Any, place: str) -> dict[str, Any]:
    """Return the defaults of a component and of its parts. `stated` is its part of the configuration."""
    if not is_dataclass(type(component)) or not isinstance(stated, Mapping):
        return {}
    places: dict[str, Any] = {}
    for name, field in zip(setting_names(type(component)), fields(component), strict=True):
        value = getattr(component, field.name)
        with suppress(TypeError):  # there is no default, or JSON cannot express it
            default = describe_value(_find_default(field))
            is_default = name in stated or default == describe_value(value)  # otherwise it was derived, or is random
            # A default that may be a secret is only recorded if the configuration states it anyway.
            if is_default and (default == stated.get(name) or not _may_be_secret(component, field, default)):
                places.setdefault(place, {})[name] = default
        places |= list_class_defaults(value, stated.get(name), f"{place}.{name}")
    return places


def _may_be_secret(component: Any, field: Field, default: Any) -> bool:
    """Return whether a default may hold text from a user's class, such as a token from the environment or a file."""
    for base in type(component).__mro__:
        if is_ours(base.__module__) and is_dataclass(base) and field in fields(base):
            return False
    return not isinstance(default, int | float | None)


def _find_default(field: Field) -> Any:
    """Return a field's default; `MISSING` if it has none, or only guides other defaults."""
    if field.metadata.get("is_reading_option"):
        return field.metadata["default"]
    if not field.init or field.metadata.get("is_advisory"):
        return MISSING
    if not callable(field.default_factory):
        return field.default
    try:
        return field.default_factory()
    except Exception:  # a user's factory need not work where the setting is given
        return MISSING


def describe_value(value: Any) -> Any:
    """Return a setting's value as a configuration states it."""
    if not is_dataclass(type(value)):
        return plain(value)
    settings = {"_target_": class_path(value)}
    for name, attribute in setting_names(type(value)).items():
        settings[name] = describe_value(getattr(value, attribute))
    return settings
