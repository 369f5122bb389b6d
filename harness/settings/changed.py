"""Finds the settings of an algorithm that differ from its YAML files, for names of runs and for notes."""

from dataclasses import asdict, is_dataclass
from typing import Any

from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException

from algorithms.base import Algorithm
from algorithms.parts.combining.rules import Combining, find_combining
from harness.problems.base import Problem
from harness.rules import given_settings
from harness.settings.build import class_path, torch_part
from harness.settings.options import option_files, plain, with_parts


def changed_settings(algorithm: Algorithm, problem: Problem, option: str, sources: Any) -> dict[str, Any]:
    """Return the algorithm's settings that differ from the YAML file of its option."""
    files = option_files(sources, "algorithm")
    node = next(with_parts(file, "algorithm") for file in files if file.stem == option)
    defaults = OmegaConf.create({"algorithm": node, "problem": asdict(problem)}).algorithm
    changed: dict[str, Any] = {}
    explicit = given_settings(algorithm)
    for key, value in (asdict(algorithm) | explicit).items():
        part = getattr(algorithm, key)
        if key not in explicit and key not in defaults:  # an optional setting that the YAML file leaves out
            continue
        if is_dataclass(part):
            changed |= _changed_part(sources, key, {"_target_": class_path(part), **value}, _usual(defaults, key))
        elif isinstance(value, dict):
            changed |= {
                f"{key}.{name}": member for name, member in _differing(value, _usual(defaults, key) or {}).items()
            }
        elif _usual(defaults, key) != value:
            changed[key] = value
    _name_wrapped_rules_(find_combining(algorithm), "combining", changed)
    return _changed_inner(sources, algorithm.known_settings.inner, changed)


def _name_wrapped_rules_(rule: Combining, key: str, changed: dict[str, Any]) -> None:
    """Show each rule within a rule by its class, followed by its settings."""
    for name, wrapped in vars(rule).items():
        if isinstance(wrapped, Combining):
            changed.pop(f"{key}.{name}", None)
            target = class_path(wrapped).replace(Combining.__module__, "twinclock")
            changed[f"{key}.{name}._target_"] = target
            for setting, value in given_settings(wrapped).items():
                changed[f"{key}.{name}.{setting}"] = value
            _name_wrapped_rules_(wrapped, f"{key}.{name}", changed)


def _changed_part(sources: Any, key: str, part: dict[str, Any], usual: dict[str, Any]) -> dict[str, Any]:
    """Return the most similar option for an algorithm's component, and the settings that differ from its file.

    The option comes from the group algorithm/`key`. If there is no such group, as for the `server` of
    `optimizer@server`, all groups are searched.
    """
    files = list(option_files(sources, f"algorithm/{key}")) or list(option_files(sources, "algorithm/*"))
    options = {file.stem: plain(file) for file in sorted(files)}
    for name, option in options.items():
        if option.get("_target_") == part.get("name") and (settings := torch_part(key, option)[1]):
            options[name] = {"_target_": part["_target_"], **settings}  # the file names a class of torch.optim

    def nearest(wanted: dict[str, Any]) -> str:
        same_class = [name for name, option in options.items() if option.get("_target_") == wanted["_target_"]]
        return min(same_class, key=lambda name: len(_differing(wanted, options[name])), default=wanted["_target_"])

    name = nearest(part)
    if name not in options:  # a component without an option group, such as a mesh
        return {f"{key}.{field}": value for field, value in _differing(part, {**part, **(usual or {})}).items()}
    default_name = nearest(usual) if usual is not None else ""
    choice = {} if default_name == name else {key: name}
    # Overrides in the algorithm's own file do not count as changes.
    file_overrides = _differing(usual, options[default_name]) if usual and default_name in options else {}
    return choice | {
        f"{key}.{field}": value for field, value in _differing(part, {**options[name], **file_overrides}).items()
    }


def _changed_inner(sources: Any, inner: Any, found: dict[str, Any]) -> dict[str, Any]:
    """Return `found`, with each component of the inner step replaced by its own changed settings."""
    files = [file for file in option_files(sources, "algorithm/inner") if file.stem == found.get("inner")]
    defaults = with_parts(files[0], "algorithm/inner") if files and is_dataclass(inner) else OmegaConf.create()
    for key in map(str, defaults):
        if is_dataclass(part := getattr(inner, key, None)) and not isinstance(part, type):
            found.pop(f"inner.{key}", None)
            of_part = _changed_part(sources, key, {"_target_": class_path(part), **asdict(part)}, _usual(defaults, key))
            found |= {f"inner.{name}": value for name, value in of_part.items()}
    return found


def _differing(values: dict[str, Any], usual: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in values.items() if usual.get(key) != value}


def _usual(node: DictConfig, key: str) -> Any:
    try:
        return OmegaConf.to_container(node[key], resolve=True) if OmegaConf.is_config(node[key]) else node[key]
    except OmegaConfBaseException:  # the value refers to settings outside the problem
        return None
