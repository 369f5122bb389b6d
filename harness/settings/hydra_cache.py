"""Makes Hydra parse each file and each override, and merge each choice of options, once in a process.

Hydra composes in three steps: it follows the defaults lists, merges their files, and applies the other overrides. The
first two take nearly all the time, and are the same for jobs that differ only in values. Their result is used again
while every file that Hydra has looked for has the same bytes, or is still missing, in every folder of the search path.
"""

import copy
import re
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import lru_cache
from importlib import resources
from pathlib import Path
from typing import Any, override

from hydra._internal import config_loader_impl, defaults_list
from hydra._internal.config_loader_impl import ConfigLoaderImpl
from hydra._internal.config_repository import CachingConfigRepository, IConfigRepository
from hydra._internal.defaults_list import DefaultsList, Overrides, create_defaults_list
from hydra.core.config_store import ConfigStore
from hydra.core.default_element import InputDefault
from hydra.core.override_parser.overrides_parser import OverridesParser
from hydra.core.override_parser.types import Override
from hydra.plugins.config_source import ConfigResult, ConfigSource
from omegaconf import DictConfig, OmegaConf

from harness.environment.patching import patch
from harness.environment.sizes import FILES
from harness.settings.default_problem import select_deciding_settings
from harness.settings.package_header import find_package
from harness.settings.precedence import is_ours

MOST_KEPT = 256  # the most entries in each cache; a merged configuration takes about 0.3 MB
# This matches resolvers such as ${oc.env:NAME}, whose values are in no file.
_RESOLVER = re.compile(r"\$\{(?!problem_for:)[^}]*:")

SearchPath = tuple[tuple[str, str, str], ...]  # the scheme, path and provider of each source
Lookup = tuple[SearchPath, str]  # where Hydra looks for a file, and its name

_merge = ConfigLoaderImpl._compose_config_from_defaults_list  # these three are Hydra's originals, before the patches
_parse_rule = OverridesParser.parse_rule
_create_interpolation_map = defaults_list._create_interpolation_map


@dataclass
class _Composition:
    """A cached composition: its defaults list, the file contents behind it, and the merged files once known."""

    defaults: DefaultsList
    contents: dict[Lookup, list[object]]
    merged: DictConfig | None = None


_files: dict[Lookup, tuple[list[object], ConfigResult | None]] = {}  # the content in each source, and the parsed file
_compositions: dict[tuple, _Composition] = {}  # by the search path and the overrides that choose options or defaults
_read: ContextVar[dict[Lookup, list[object]] | None] = ContextVar("the files of this composition", default=None)
_deciding: ContextVar[tuple[str, ...]] = ContextVar("the settings that decide its default problem", default=())


def cache_compositions() -> None:
    """Make Hydra use the caches of this module."""
    patch(config_loader_impl, "CachingConfigRepository", _Repository)
    patch(config_loader_impl, "create_defaults_list", _create_defaults_once)
    patch(ConfigLoaderImpl, "_compose_config_from_defaults_list", _merge_once)
    patch(OverridesParser, "parse_rule", _parse_once)
    patch(defaults_list, "_create_interpolation_map", _create_map_if_needed)


def list_read_files(group: str) -> list[bytes]:
    """Return the contents of a group's files that Hydra has read so far, while it follows the defaults lists; else [].

    An option comes before those that it extends. A cached composition is used only while these files are unchanged.
    """
    files = []
    for (_, config_path), contents in (_read.get() or {}).items():
        if config_path.startswith(f"{group}/"):
            files += [content for content in reversed(contents) if isinstance(content, bytes)]
    return files


def list_deciding_settings() -> tuple[str, ...]:
    """Return the typed settings that may decide the default problem, while Hydra follows the defaults lists."""
    return _deciding.get()


class _Repository(CachingConfigRepository):
    """Loads the files of one composition, and records the content of each before Hydra reads it."""

    def __init__(self, delegate: IConfigRepository) -> None:
        self.delegate = copy.copy(delegate)  # shallow, since Hydra replaces the list of sources but changes none
        self.loaded: dict[str, ConfigResult | None] = {}  # this composition's own copies of the parsed files
        self.contents: dict[Lookup, list[object]] = {}  # for each file, its content in each source of the search path
        self.composition: _Composition | None = None  # `_create_defaults_once` sets it for `_merge_once`
        self.num_loads = 0

    @property
    def search_path(self) -> SearchPath:
        return tuple((source.scheme(), source.path, source.provider) for source in self.get_sources())

    @override
    def config_exists(self, config_path: str) -> bool:
        self._record_contents(config_path)
        return super().config_exists(config_path)

    @override
    def load_config(self, config_path: str) -> ConfigResult | None:
        self.num_loads += 1
        FILES.check(self.num_loads, f"the `defaults` list that leads to {config_path}", "include fewer options")
        if config_path not in self.loaded:
            lookup = self._record_contents(config_path)
            contents, file = _files.get(lookup, (None, None))
            if contents != self.contents[lookup]:
                file = self._read_file(config_path)
                _store_in_cache(_files, lookup, (self.contents[lookup], file))
            self.loaded[config_path] = file and replace(file, config=copy.deepcopy(file.config))
        return self.loaded[config_path]

    def _read_file(self, config_path: str) -> ConfigResult | None:
        """Load a file. If conf/ is a source, find the file's `# @package` line even where Hydra has missed it."""
        file = self.delegate.load_config(config_path)
        if file is None or file.header["package"] is not None or not any(map(is_ours, self.get_sources())):
            return file
        scheme, _, path = file.path.partition("://")
        content = _read_in_source(scheme, path, ConfigSource._normalize_file_name(config_path))
        if isinstance(content, bytes):
            file.header["package"] = find_package(content.decode("utf-8"))
        return file

    def _record_contents(self, config_path: str) -> Lookup:
        lookup = self.search_path, config_path
        if lookup not in self.contents:
            self.contents[lookup] = _read_in_all_sources(*lookup)
        return lookup


def _create_defaults_once(repo: _Repository, overrides_list: list[Override], **options: Any) -> DefaultsList:
    """Return the cached defaults list for the options that the overrides choose, with the remaining overrides."""
    values = Overrides(repo, overrides_list).config_overrides  # the overrides that set values, and choose no option
    value_ids = set(map(id, values))
    choices = tuple(override.input_line for override in overrides_list if id(override) not in value_ids)
    deciding = select_deciding_settings(str(override.input_line) for override in overrides_list)
    key = repo.search_path, choices, deciding, *options.items()
    composition = _compositions.get(key)
    if composition is None or _have_files_changed(composition):
        with _read.set(repo.contents), _deciding.set(deciding):
            defaults = create_defaults_list(repo, overrides_list=overrides_list, **options)
        composition = _Composition(defaults, repo.contents)
        entries: list[object] = list(choices)
        for file in filter(None, repo.loaded.values()):
            entries += file.defaults_list or ()
        if not any(_RESOLVER.search(str(entry)) for entry in entries):  # a resolver may choose another option next time
            _store_in_cache(_compositions, key, composition)
    repo.composition = composition
    return replace(composition.defaults, config_overrides=values)


def _have_files_changed(composition: _Composition) -> bool:
    return any(_read_in_all_sources(*lookup) != contents for lookup, contents in composition.contents.items())


def _merge_once(loader: ConfigLoaderImpl, defaults: list[Any], repo: _Repository) -> DictConfig:
    """Return a new copy of the merged files of the repository's defaults list."""
    composition = repo.composition
    assert composition is not None and composition.defaults.defaults is defaults
    if composition.merged is None:
        composition.merged = _merge(loader, defaults, repo)
        OmegaConf.clear_cache(composition.merged)  # merging has cached ${now:...}
    return copy.deepcopy(composition.merged)


def _parse_once(parser: OverridesParser, text: str, rule_name: str) -> Any:
    """Return a new copy of a parsed override. One that calls a function, such as shuffle, is parsed every time."""
    if rule_name != "override" or "(" in text:
        return _parse_rule(parser, text, rule_name)
    return copy.deepcopy(_parse_override(text))


@lru_cache(4 * MOST_KEPT)
def _parse_override(text: str) -> Override:
    return _parse_rule(OverridesParser.create(), text, "override")


def _create_map_if_needed(overrides: Overrides, entries: list[InputDefault], self_added: bool) -> DictConfig | None:
    """Return the choices that a defaults list may refer to. Hydra would collect them for every file, in vain."""
    if not any(entry.is_interpolation() for entry in entries):
        return None
    return _create_interpolation_map(overrides, entries, self_added)


def _read_in_all_sources(search_path: SearchPath, config_path: str) -> list[object]:
    name = ConfigSource._normalize_file_name(config_path)
    return [_read_in_source(scheme, path, name) for scheme, path, _ in search_path]


def _read_in_source(scheme: str, path: str, name: str) -> object:
    """Return a value that changes whenever a source's file of this name changes, appears or disappears."""
    try:
        if scheme in ("file", "pkg"):
            return (Path(path) if scheme == "file" else resources.files(path)).joinpath(name).read_bytes()
    except (ImportError, OSError, TypeError, ValueError) as error:
        return type(error)
    if scheme == "structured":
        node = ConfigStore.instance()._open(name)  # storing under the same name makes a new node
        return id(node), node
    return object()  # a plugin's source is read every time


def _store_in_cache(cache: dict, key: Any, value: Any) -> None:
    cache[key] = value
    if len(cache) > MOST_KEPT:
        del cache[next(iter(cache))]
