"""Merges the files of each group's option once, whatever the other groups choose. That halves a new composition.

The result would differ from Hydra's if a file merged settings into an interpolation that refers to another group. No
file in conf/ does, as tests/suite/test_merged_groups.py checks, and a search path with other folders is left to Hydra.
"""

import copy
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from omegaconf import DictConfig

from harness.settings import hydra_cache
from harness.settings.precedence import is_ours

merge_as_hydra = hydra_cache._merge
_merged: dict[tuple, tuple[list, DictConfig]] = {}  # the contents of a group's files, and the result of merging them


@dataclass(frozen=True)
class _Group:
    """The merged files of a group, which stand in for one file."""

    config: DictConfig


@dataclass(frozen=True)
class _Loader:
    """Hydra's loader, for a defaults list that has groups too."""

    loader: Any

    def _load_single_config(self, default: Any, repo: Any) -> Any:
        return default if isinstance(default, _Group) else self.loader._load_single_config(default, repo)


def merge_groups_once() -> None:
    """Make the compositions of this process use `merge_by_groups`."""
    hydra_cache._merge = merge_by_groups


def merge_by_groups(loader: Any, defaults: list[Any], repo: Any) -> DictConfig:
    """Return what Hydra merges from a defaults list."""
    if not all(is_ours(source) or source.provider in ("hydra", "schema") for source in repo.get_sources()):
        return merge_as_hydra(loader, defaults, repo)
    groups: dict[str, _Group] = {}
    others = defaults
    for name, entries in groupby(defaults, _name_group):
        if not name or name in groups:  # from here on, files may change what earlier ones have set
            break
        files = list(entries)
        groups[name] = _merge_group(loader, files, repo)
        others = others[len(files) :]
    return merge_as_hydra(_Loader(loader), [*groups.values(), *others], repo)


def _name_group(default: Any) -> str:
    """Return the key at the top of the configuration that a file sets; "" if it may set any."""
    return "hydra" if default.config_path.startswith("hydra/") else default.package.partition(".")[0]


def _merge_group(loader: Any, files: list[Any], repo: Any) -> _Group:
    key = tuple((file.config_path, file.package) for file in files)
    contents = [repo.contents[repo._record_contents(file.config_path)] for file in files]
    if key not in _merged or _merged[key][0] != contents:
        _merged[key] = contents, merge_as_hydra(loader, files, repo)
    return _Group(copy.deepcopy(_merged[key][1]))
