"""Reads the options of the groups in conf/ and in a user's own folders from their YAML files."""

import copy
import functools
import glob
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

from omegaconf import DictConfig, OmegaConf

from harness.records.migrations.configurations import rename_targets_
from harness.settings.build import build
from harness.settings.invocation import Invocation
from harness.settings.nesting import check_yaml
from harness.settings.precedence import is_ours

# Stand-ins for the problem's settings that algorithms' files refer to, so that these can be built without a problem.
PROBLEM_HINTS = {"learning_rate": 1.0, "minibatch_learning_rate": 1.0, "minibatch_size": 1}


def names_of(group: str, works: Any) -> str:
    """Return the options of a group that can be built and for which `works` is true, such as "ddp|gossip"."""
    return "|".join(sorted(_list_working_options(group, works)))


def option_files(sources: Any, group: str) -> Iterator[Path]:
    """Yield the YAML files of a group, or of a pattern such as algorithm/*, from Hydra's `config_sources`.

    A user's file hides ours of the same name.
    """
    folders: dict[str, str] = {}
    for folder in _list_folders(sources):
        for name in glob.glob(f"{group}/*.yaml", root_dir=folder, include_hidden=True):
            folders.setdefault(name, folder)
    yield from (Path(folder, name) for name, folder in folders.items())


def _list_folders(sources: Any) -> list[str]:
    """Return the folders among Hydra's `config_sources`, the user's first."""
    folders = [source for source in sources if source.schema == "file"]
    return [source.path for source in sorted(folders, key=is_ours)]


def with_parts(path: Path, group: str) -> DictConfig:
    """Return the YAML of an option, merged with the options and parts in its defaults list.

    Args:
        path: the file of the option.
        group: the option's group. For "hardware", `- compute: h100` in the defaults list is hardware/compute/h100.yaml.
    """
    node, parts = _merge_with_bases(path, group)
    for name, option in parts.items():
        part_group, _, place = name.partition("@")  # such as "optimizer@outer"
        key = place or part_group
        full_group = part_group[1:] if part_group.startswith("/") else f"{group}/{part_group}"
        file = _find_file(full_group, option)
        part = with_parts(file, full_group) if file else None
        node[key] = OmegaConf.merge(part, node[key]) if part and node.get(key) else part  # the option's own values win
    return node


def _merge_with_bases(path: Path, group: str) -> tuple[DictConfig, dict[str, Any]]:
    """Return an option's settings merged over the options that it extends, and the option that each part is set to."""
    node = copy.deepcopy(_parse_yaml(_read_checked_text(path)))  # the parsed file is cached, and must not be changed
    bases = []  # a bare name in the defaults list is a base, which the option extends
    parts: dict[str, Any] = {}  # an entry such as `- compute: h100` is a part
    for entry in node.pop("defaults", []):
        if isinstance(entry, DictConfig):
            parts |= {str(name).split()[-1]: option for name, option in entry.items()}  # "override a" becomes "a"
        elif entry != "_self_" and (file := _find_file(group, entry)) and file != path:
            base, its_parts = _merge_with_bases(file, group)
            bases.append(base)
            parts |= its_parts
    merged = cast(DictConfig, OmegaConf.merge(*bases, node)) if bases else node
    return merged, parts


def _find_file(group: str, option: object) -> Path | None:
    name = str(option).removesuffix("@_here_").removesuffix(".yaml")  # Hydra's @_here_ is no part of the file's name
    for folder in _list_folders(Invocation.current().sources):
        file = Path(folder, f"{group}/{name}.yaml")
        if file.is_file():
            return file
    return None


def plain(path: Path) -> dict[str, Any]:
    """Return the YAML of an option as it is in its file, in plain types. It is cached: do not change it."""
    return _parse_to_dict(_read_checked_text(path))


@functools.cache
def _parse_to_dict(text: str) -> dict[str, Any]:
    return cast(dict, OmegaConf.to_container(_parse_yaml(text)))


def _read_checked_text(path: Path) -> str:
    text = path.read_text(encoding="utf-8")
    check_yaml(text, str(path))
    return text


@functools.cache
def _parse_yaml(text: str) -> DictConfig:
    """Parse the text of a YAML file, once for each text, because parsing all files of a group takes a second."""
    node = cast(DictConfig, OmegaConf.create(text))
    rename_targets_(node)
    return node


def _list_working_options(group: str, works: Any) -> Iterator[str]:
    for path in option_files(Invocation.current().sources, group):
        try:
            node = OmegaConf.create({"problem": PROBLEM_HINTS, group: with_parts(path, group)})
            if works(build(node[group], group)):
                yield path.stem
        except Exception:  # a user's unfinished option may raise anything
            continue  # an option that cannot be built here is not suggested
