"""Reads the YAML files of options for `--help` and for the site: their descriptions, settings, parts and targets.

It does not use Hydra, since composing the files takes longer than a reader wants to wait. An *option* is a file of a
group, such as algorithm/ddp.yaml. Its *parts* are the options of other groups that its `defaults` list chooses.
"""

from collections.abc import Iterator
from pathlib import Path

import yaml
from hydra.errors import MissingConfigException

from harness.settings.commented_yaml import settings
from harness.settings.folders import CONF, found
from harness.settings.nesting import LOADER, check_yaml
from harness.settings.package_header import find_package

Rows = dict[str, tuple[str | None, str]]  # by key: the setting's value, if it takes one, and its description


def list_settings(group: str, name: str, place: str) -> Rows:
    """Return the settings of an option, followed by the settings of its parts.

    Args:
        place: where the option is in the configuration of a run, such as "algorithm.outer".
    """
    text = find_file(group, name).read_text("utf-8-sig")
    check_yaml(text, str(find_file(group, name)))
    prefix = "" if find_package(text) == "_global_" else f"{place}."
    own_rows: Rows = {f"{prefix}{setting.name}": (setting.value, setting.comment) for setting in settings(text)}
    parts: Rows = {}  # the rows from `defaults`: those of parts, and of the options that this one extends
    for part, option in read_defaults(text):
        if part.startswith("override "):  # drop the settings of the inherited choice
            replaced = f"{place}.{part.split()[-1].rpartition('@')[2]}."
            parts = {key: row for key, row in parts.items() if not key.startswith(replaced)}
        parts |= _list_part_rows(group, part, option, place) if part else list_settings(group, str(option), place)
    emptied = tuple(f"{key}." for key, (value, _) in own_rows.items() if value == "null")  # null has no inner settings
    parts = {key: row for key, row in parts.items() if not key.startswith(emptied)}
    rows = own_rows | parts  # the option's own settings come first
    for key, (value, comment) in own_rows.items():
        rows[key] = value, comment or rows[key][1]  # a value that overrides another one needs no comment of its own
    return rows


def _list_part_rows(group: str, part: str, option: str | None, place: str) -> Rows:
    """Return the option that an entry of `defaults` chooses, such as `optimizer@outer: nesterov`, with its settings."""
    part = part.removeprefix("override ")
    part_group, _, key = part.partition("@")
    part_group = part_group.removeprefix("/") if part.startswith("/") else f"{group}/{part_group}"
    if key == group and option is not None:  # the option comes from another group: timed_as, for one, takes a problem
        return list_settings(part_group, option, key)
    typed = f"{part_group}@{place}.{key}" if key else part_group
    if option is None:
        return {typed: ("null", "")}
    others = ", ".join(name for name in list_files(part_group) if name != option)
    comment = description(find_file(part_group, option)).rstrip(".") + (f"; or {others}" if others else "")
    rows: Rows = {typed: (option, comment)}
    if part_group.startswith(f"{group}/"):  # settings of other groups are listed only on request
        rows |= list_settings(part_group, option, f"{place}.{key or part_group.rpartition('/')[2]}")
    return rows


def read_defaults(text: str) -> Iterator[tuple[str, str | None]]:
    """Yield the groups and options that the `defaults` of a YAML file choose; "" stands for the group of the file."""
    for entry in (yaml.load(text, LOADER) or {}).get("defaults", []):
        if isinstance(entry, dict):
            yield from entry.items()
        elif entry != "_self_":
            yield "", entry


def list_files(group: str) -> dict[str, Path]:
    """Return the files of a group's options, by name. For equal names, the user's first folder wins over all others."""
    paths = sorted(found(f"{group}/*.yaml"), key=lambda path: path.is_relative_to(CONF))
    return dict(sorted({path.stem: path for path in reversed(paths)}.items()))


def find_file(group: str, name: str) -> Path:
    """Return the file of an option.

    Raises:
        MissingConfigException: if the group has no such option.
    """
    # a subfolder may hold settings that several options share
    folder, _, name = name.removesuffix("@_here_").rpartition("/")
    files = list_files(f"{group}/{folder}".rstrip("/"))
    if name not in files:
        raise MissingConfigException(f"{group}={name} is unknown", f"{group}/{name}", list(files))
    return files[name]


def description(path: Path) -> str:
    """Return the first comment line of a YAML file that is not a Hydra directive."""
    for line in path.read_text(encoding="utf-8-sig").splitlines():
        if line.startswith("#") and "@package" not in line:
            return line.lstrip("# ")
    return ""


def list_bases(group: str, name: str) -> list[str]:
    """Return the options of the same group that an option extends, in the order of its `defaults`."""
    text = find_file(group, name).read_text("utf-8-sig")
    return [str(option) for part, option in read_defaults(text) if not part]


def find_target(group: str, name: str) -> str | None:
    """Return the `_target_` of an option, which it may inherit from an option that it extends.

    >>> find_target("algorithm", "demo")
    'algorithms.all_reduce.AllReduce'
    """
    text = find_file(group, name).read_text("utf-8-sig")
    content = yaml.load(text, LOADER) or {}
    if find_package(text) == "_global_":
        content = content.get(group)
    if isinstance(content, dict) and isinstance(content.get("_target_"), str):
        return str(content["_target_"])
    for base in reversed(list_bases(group, name)):
        if target := find_target(group, base):
            return target
    return None
