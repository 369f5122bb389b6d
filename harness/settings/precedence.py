"""Lets a user's option shadow ours of the same name, so that a new option in conf/ changes no existing study.

Hydra searches conf/ before the folders of --config-dir and hydra.searchpath, and has no setting for this order. A
search path plugin is not told these folders, and would let a user's unrelated config.yaml replace ours.
"""

from pathlib import Path
from typing import Any

from hydra._internal.config_repository import ConfigRepository
from hydra.core.object_type import ObjectType

from harness.environment.patching import patch
from harness.settings.folders import CONF

_first_source = ConfigRepository._find_object_source  # Hydra's own method, before it is patched


def prefer_users_options() -> None:
    """Make Hydra take an option from conf/ only if no other folder has it."""
    patch(ConfigRepository, "_find_object_source", _find_source)


def is_ours(source: Any) -> bool:
    """Return whether one of Hydra's sources is conf/."""
    return source.provider == "main" and (source.path == str(CONF) or Path(source.path).resolve() == CONF.resolve())


def _find_source(self: ConfigRepository, config_path: str, object_type: ObjectType | None) -> Any:
    """Return the source of a file as Hydra would, except that another folder's option goes before one in conf/."""
    first = _first_source(self, config_path, object_type)
    if first is None or object_type != ObjectType.CONFIG or "/" not in config_path:
        return first
    for source in self.sources:
        is_other = source is not first and source.provider != "schema"
        if is_other and source.is_config(config_path) and is_ours(first):
            return source
    return first
