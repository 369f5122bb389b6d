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
    """Return the algorithm's settings that differ from the YAML file of `option`, which is in one of `sources`."""
    files = option_files(sources, "algorithm")
    node = next(with_parts(file, "algorithm") for file in files if file.stem == option)
    defaults = OmegaConf.create({"algorithm": node, "problem": asdict(problem)}).algorithm
    changed: dict[str, Any] = {}
    explicit = given_settings(algorithm)  # leaves out advisory settings, and optional ones that have their defaults
    for key, value in (asdict(algorithm) | explicit).items():
        part = getattr(algorithm, key)
        if key not in explicit and key not in defaults:  # an optional setting that the YAML file leaves out
            continue
        if is_dataclass(part):
            settings = {"_target_": class_path(part), **value}
            changed |= _find_part_changes(sources, key, settings, _read_default(defaults, key))
        elif isinstance(value, dict):
            changed |= _prefix_keys(key, _select_changes(value, _read_default(defaults, key) or {}))
        elif _read_default(defaults, key) != value:
            changed[key] = value
    _name_wrapped_rules_(find_combining(algorithm), "combining", changed)
    return _expand_inner_changes(sources, algorithm.known_settings.inner, changed)


def _name_wrapped_rules_(rule: Combining, key: str, changed: dict[str, Any]) -> None:
    """Add to `changed` the class and the settings of each combining rule that `rule` wraps, at any depth."""
    for name, wrapped in vars(rule).items():
        if isinstance(wrapped, Combining):
            changed.pop(f"{key}.{name}", None)
            target = class_path(wrapped).replace(Combining.__module__, "twinclock")
            changed[f"{key}.{name}._target_"] = target
            for setting, value in given_settings(wrapped).items():
                changed[f"{key}.{name}.{setting}"] = value
            _name_wrapped_rules_(wrapped, f"{key}.{name}", changed)


def _find_part_changes(sources: Any, key: str, part: dict[str, Any], default: dict[str, Any]) -> dict[str, Any]:
    """Return the most similar option for an algorithm's component, and the settings that differ from its file.

    `part` has the component's settings, and `default` those in the algorithm's file. The option comes from the group
    algorithm/`key`. If there is no such group, as for the `server` of `optimizer@server`, all groups are searched.
    """
    files = list(option_files(sources, f"algorithm/{key}")) or list(option_files(sources, "algorithm/*"))
    options = {file.stem: plain(file) for file in sorted(files)}
    for name, option in options.items():
        if option.get("_target_") == part.get("name") and (settings := torch_part(key, option)[1]):
            options[name] = {"_target_": part["_target_"], **settings}  # the file names a class of torch.optim

    def find_nearest_option(component: dict[str, Any]) -> str:
        """Return the option of the component's class that differs least from it; the class's path if there is none."""
        target = component["_target_"]
        same_class = [name for name, option in options.items() if option.get("_target_") == target]
        return min(same_class, key=lambda name: len(_select_changes(component, options[name])), default=target)

    name = find_nearest_option(part)
    if name not in options:  # a component without an option group, such as a mesh
        return _prefix_keys(key, _select_changes(part, {**part, **(default or {})}))
    default_name = find_nearest_option(default) if default is not None else ""
    choice = {} if default_name == name else {key: name}
    # Overrides in the algorithm's own file do not count as changes.
    file_overrides = _select_changes(default, options[default_name]) if default and default_name in options else {}
    return choice | _prefix_keys(key, _select_changes(part, options[name] | file_overrides))


def _expand_inner_changes(sources: Any, inner: Any, changed: dict[str, Any]) -> dict[str, Any]:
    """Return `changed`, with each component of `algorithm.inner` replaced by those of its settings that differ."""
    files = [file for file in option_files(sources, "algorithm/inner") if file.stem == changed.get("inner")]
    defaults = with_parts(files[0], "algorithm/inner") if files and is_dataclass(inner) else OmegaConf.create()
    for key in map(str, defaults):
        if is_dataclass(part := getattr(inner, key, None)) and not isinstance(part, type):
            changed.pop(f"inner.{key}", None)
            settings = {"_target_": class_path(part), **asdict(part)}
            changed |= _prefix_keys("inner", _find_part_changes(sources, key, settings, _read_default(defaults, key)))
    return changed


def _prefix_keys(prefix: str, settings: dict[str, Any]) -> dict[str, Any]:
    return {f"{prefix}.{key}": value for key, value in settings.items()}


def _select_changes(values: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in values.items() if defaults.get(key) != value}


def _read_default(node: DictConfig, key: str) -> Any:
    """Return a setting of an option's file in plain types; None if it cannot be resolved."""
    try:
        return OmegaConf.to_container(node[key], resolve=True) if OmegaConf.is_config(node[key]) else node[key]
    except OmegaConfBaseException:  # the value refers to settings outside the problem
        return None
