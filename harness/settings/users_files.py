"""Finds the settings that a user's files name, among all files that Hydra has merged for a run."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from hydra._internal.config_loader_impl import ConfigLoaderImpl
from hydra._internal.config_search_path_impl import ConfigSearchPathImpl
from hydra.types import RunMode
from omegaconf import OmegaConf

from harness.settings.folders import CONF
from harness.settings.invocation import Invocation
from harness.settings.precedence import is_ours

PRESETS = ("experiment", "sweep")  # the values of these groups are chosen too, even if the file is in conf/
_OF_HYDRA = ("hydra", "schema")  # the providers of Hydra's own files and of its config store


def find_written_settings(invocation: Invocation) -> set[str]:
    """Return the dotted keys of the values in presets and in files outside conf/, including inherited files."""
    has_own_folder = not all(is_ours(each) or each.provider in _OF_HYDRA for each in invocation.sources)
    if not has_own_folder and not any(map(invocation.choices.get, PRESETS)):
        return set()
    search_path = ConfigSearchPathImpl()
    for source in invocation.sources:
        search_path.append(source.provider, f"{source.schema}://{source.path}")
    loader = ConfigLoaderImpl(search_path)
    merged = loader.compute_defaults_list(invocation.hydra.job.config_name, invocation.overrides, RunMode.RUN)
    found: set[str] = set()
    for default in merged.defaults:
        name = str(default.config_path)
        file = None if name.startswith("hydra/") else loader.repository.load_config(name)
        if file is None:
            continue
        is_in_conf = Path(file.path.partition("://")[2]).resolve() == CONF.resolve()
        if not is_in_conf or name.partition("/")[0] in PRESETS:
            found.update(_list_keys(OmegaConf.to_container(file.config), default.package or ""))
            found.update(_list_groups(file.defaults_list or (), default.package or ""))
    return found


def _list_keys(node: Any, key: str) -> Iterator[str]:
    """Yield the dotted key of each value below a node."""
    if not isinstance(node, dict):
        yield key
        return
    for name, value in node.items():
        yield from _list_keys(value, f"{key}.{name}".lstrip("."))


def _list_groups(entries: Any, package: str) -> Iterator[str]:
    """Yield the dotted key of each group whose option a file's defaults list chooses."""
    for entry in entries:
        if group := getattr(entry, "group", None):
            path = group if group.startswith("/") else f"{package}/{group}"
            yield path.lstrip("/").replace("/", ".")
