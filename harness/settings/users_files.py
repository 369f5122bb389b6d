"""Finds the settings that a user's files name, among all files that Hydra has merged for a run."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from posixpath import normpath
from typing import Any

from hydra._internal import config_loader_impl
from hydra._internal.config_loader_impl import ConfigLoaderImpl
from hydra._internal.config_search_path_impl import ConfigSearchPathImpl
from hydra.plugins.config_source import ConfigResult
from hydra.types import RunMode
from omegaconf import OmegaConf

from harness.settings.folders import CONF, shown
from harness.settings.invocation import Invocation
from harness.settings.precedence import is_ours

PRESETS = ("experiment", "sweep")  # the values of these groups are chosen too, even if the file is in conf/
_OF_HYDRA = ("hydra", "schema")  # the providers of Hydra's own files and of its config store


@dataclass(frozen=True)
class MergedFile:
    """A YAML file or a structured config that Hydra has merged into a run's configuration.

    Args:
        name: its group and option, such as "algorithm/ddp".
        place: its path, for messages.
        package: the dotted key under which its settings are merged; "" for the top.
        values: its values, by their dotted keys in the configuration.
        top_names: the keys at the top of the configuration under which it has values.
        anchoring_names: those of them under which it defines a YAML anchor, such as `&rate`.
        groups: the dotted key of each group whose option it chooses.
        is_ours: whether it is in conf/.
    """

    name: str
    place: str
    package: str
    values: dict[str, Any]
    top_names: list[str]
    anchoring_names: list[str]
    groups: list[str]
    is_ours: bool

    @property
    def is_preset(self) -> bool:
        """Whether the file is an option of `experiment` or `sweep`."""
        return self.name.partition("/")[0] in PRESETS


def find_written_settings(files: Sequence[MergedFile]) -> set[str]:
    """Return the dotted keys of the values in presets and in files outside conf/."""
    keys: set[str] = set()
    for file in files:
        if file.is_preset or not file.is_ours:
            keys.update(file.values, file.groups)
    return keys


def suggest_by_algorithm(invocation: Invocation, key: str) -> str:
    """Return where a setting of the algorithm belongs if an experiment's file gives it to all algorithms; else ""."""
    for file in list_merged_files(invocation) if key.startswith("algorithm.") else ():
        has_key = any(f"{written}.".startswith(f"{key}.") for written in file.values)
        if has_key and file.name.startswith("experiment/") and not file.package:
            place = f"experiment/by_algorithm/{invocation.choices['experiment']}_ALGORITHM.yaml"
            name = key.partition(".")[2]
            return f"; if only some algorithms have it, move {name} from {file.place} to the top level of {place}"
    return ""


def list_merged_files(invocation: Invocation) -> list[MergedFile]:
    """Return a run's files in the order in which they are merged; [] if it has no preset and no folder of its own."""
    has_own_folder = not all(is_ours(source) or source.provider in _OF_HYDRA for source in invocation.sources)
    if not has_own_folder and not any(map(invocation.choices.get, PRESETS)):
        return []
    search_path = ConfigSearchPathImpl()
    for source in invocation.sources:
        search_path.append(source.provider, f"{source.schema}://{source.path}")
    loader = ConfigLoaderImpl(search_path)
    merged = loader.compute_defaults_list(invocation.hydra.job.config_name, invocation.overrides, RunMode.RUN)
    repository = config_loader_impl.CachingConfigRepository(loader.repository)  # `hydra_cache` replaces this class
    files = []
    for default in merged.defaults:
        name = str(default.config_path)
        file = None if name.startswith("hydra/") else repository.load_config(name)
        if file is not None:
            files.append(_describe_file(normpath(name).removesuffix(".yaml"), default.package or "", file))
    return files


def _describe_file(name: str, package: str, file: ConfigResult) -> MergedFile:
    scheme, _, folder = file.path.partition("://")
    content: Any = OmegaConf.to_container(file.config)
    path = Path(folder, f"{name}.yaml")
    return MergedFile(
        name=name,
        place=shown(path) if scheme == "file" else f"the option {name}",
        package=package,
        values=dict(list_values(content, package)),
        top_names=[package.partition(".")[0] or str(key) for key in content],
        anchoring_names=_list_anchoring_names(path) if scheme == "file" and not package else [],
        groups=list(_list_groups(file.defaults_list or (), package)),
        is_ours=Path(folder).resolve() == CONF.resolve(),
    )


def _list_anchoring_names(path: Path) -> list[str]:
    sections = re.split(r"(?m)^(?=[\w.])", path.read_text("utf-8-sig", "replace"))  # each begins with a key at the top
    return [section.partition(":")[0] for section in sections if re.search(r"(?m)^[^#\n]*\s&\w", section)]


def list_values(node: Any, key: str) -> Iterator[tuple[str, Any]]:
    """Yield each value below a node, after its dotted key."""
    if not isinstance(node, dict):
        yield key, node
        return
    for name, value in node.items():
        yield from list_values(value, f"{key}.{name}".lstrip("."))


def _list_groups(entries: Any, package: str) -> Iterator[str]:
    """Yield the dotted key of each group whose option a file's defaults list chooses."""
    for entry in entries:
        if group := getattr(entry, "group", None):
            path = group if group.startswith("/") else f"{package}/{group}"
            yield path.lstrip("/").replace("/", ".")
