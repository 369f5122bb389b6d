"""Builds frozen dataclasses from composed YAML.

`_target_` names the class and the class is the schema: its annotations say which settings there are, of which types and
with which rules (`harness/rules.py`).

Pydantic could check the values too, but its import would slow down `--help`.
"""

import difflib
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import MISSING, fields, is_dataclass
from enum import Enum
from importlib import import_module
from inspect import isabstract
from math import isfinite
from types import NoneType, UnionType
from typing import Annotated, Any, ClassVar, Literal, Union, get_args, get_origin

from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException

from harness.data_files import reads
from harness.environment.sizes import check_setting
from harness.errors import UnknownSetting, UserError, require
from harness.rules import annotated_in, check, hints_of
from harness.settings.folders import found
from twinclock_imports.users_modules import NameClash
lazy from algorithms.parts.optimizers import torch_optimizers, torch_schedulers  # not for `--help`
lazy from harness.state.seeded_imports import seed_import  # imports torch

RECIPE_OPTIMIZER = "problem.recipe.optimizer_settings"  # it is built as an algorithm's optimizer is


def build(node: DictConfig, field: str) -> Any:
    """Build the component that `node` describes.

    Args:
        node: a mapping with `_target_` and one key per field of that dataclass; nested mappings with a `_target_` of
            their own are components too. An algorithm's optimizer may also name a subclass of `torch.optim.Optimizer`,
            and its schedule a scheduler of torch.
        field: the component's name in messages, such as "algorithm".

    Raises:
        UserError: naming the field, if a key is unknown or missing, a type is wrong or a value is refused.
    """
    if field.startswith(("algorithm.", RECIPE_OPTIMIZER)):
        name = field.rpartition(".")[2]
        if torch_part(name, {"_target_": node.get("_target_")})[1]:  # the target is a torch optimizer or scheduler
            arguments = {key: _read_setting(node, key, _join_keys(field, key), None) for key in map(str, node)}
            return instantiate(*torch_part(name, arguments), field)
    cls = target_class(node, field)
    hints = {key: hints_of(cls)[name] for key, name in setting_names(cls).items()}
    keys = [key for key in map(str, node) if key != "_target_"]
    values = {key: _read_setting(node, key, _join_keys(field, key), hints.get(key)) for key in keys}
    return instantiate(cls, values, field)


def torch_part(name: str, arguments: Mapping[str, Any]) -> tuple[type, dict[str, Any]]:
    """Return our wrapper class for a torch optimizer or scheduler, and its settings; these are {} for other targets.

    Args:
        name: the algorithm's field, such as "optimizer".
    """
    target = str(arguments.get("_target_"))
    if name == "schedule":
        return torch_schedulers.TorchSchedule, torch_schedulers.settings_of(target, arguments)
    return torch_optimizers.TorchOptimizer, torch_optimizers.settings_of(target, arguments)


def setting_names(cls: type) -> dict[str, str]:
    """Map each YAML key of a dataclass to its field. If `loss` is a method, the key `loss` maps to `loss_`."""
    names = {}
    for setting in fields(cls):
        is_method = setting.name.endswith("_") and callable(getattr(cls, setting.name[:-1], None))
        key = setting.name[:-1] if is_method else setting.name
        names[key] = setting.name
    return names


def instantiate(cls: type, values: Mapping[str, Any], field: str) -> Any:
    """Return an instance of a dataclass, made of plain values that are checked against its annotations.

    Raises:
        UserError: for the same reasons as `build`.
    """
    names = setting_names(cls)
    hints = hints_of(cls)
    arguments = {}
    for key, value in values.items():
        if key not in names:
            path = _join_keys(field, key)
            raise UnknownSetting(_explain_missing_field(cls, key, field) or unknown_key(path, key, list(names)), path)
        if value != "???":  # OmegaConf's mark of a missing value
            name = names[key]
            arguments[name] = converted(value, hints[name], _join_keys(field, key))
            check(arguments[name], hints[name], _join_keys(field, key))
            check_setting(_join_keys(field, key), arguments[name])
    for setting in fields(cls):
        if setting.name not in arguments and setting.default is MISSING and setting.default_factory is MISSING:
            raise UserError(f"{_join_keys(field, setting.name)} is missing: give it a value")
    try:
        return cls(**arguments)
    except UserError as error:
        place, _, name = error.field.rpartition(".")
        # Prefix the error with the full path, which a nested component does not know.
        if name in names and "." not in place and place != field.partition(".")[0]:
            path = _join_keys(field, name)
            raise type(error)(path + str(error)[len(error.field) :], path) from error
        raise


def converted(value: Any, hint: Any, field: str) -> Any:
    """Convert a plain value to the annotated type.

    >>> converted({"3": {5: 1}}, dict[int, dict[float, float]], "hardware.slowdowns")
    {3: {5.0: 1.0}}

    Raises:
        UserError: naming the field, if the value is of another type.
    """
    kind = get_origin(hint) or hint
    type_arguments = get_args(hint)
    if kind is Any or (value is None and NoneType in type_arguments):
        return value
    require(value is not None, field, "must have a value", value)
    if kind is Annotated:
        return converted(value, type_arguments[0], field)
    if kind is Literal:
        return converted(value, type(type_arguments[0]), field)
    if kind in (Union, UnionType):
        kinds = [part for part in type_arguments if part is not NoneType]
        return converted(value, type(value) if type(value) in kinds else kinds[0], field)
    if kind in (list, tuple):
        if not isinstance(value, list | tuple):
            raise UserError(f"{field} must be a list, such as [{value}], got {value}", field)
        item_type = type_arguments[0] if type_arguments else Any
        return kind(converted(item, item_type, f"{field}[{index}]") for index, item in enumerate(value))
    if kind is dict:
        require(isinstance(value, dict), field, "must be a mapping, such as {10.0: 4.0}", value)
        key_type, value_type = type_arguments or (Any, Any)
        plain_type = getattr(key_type, "__origin__", key_type)  # the type without its `Annotated` rule
        keys = [_convert_scalar(key, plain_type, field, "must have {} as its key") for key in value]
        return {key: converted(value[old], value_type, f"{field}.{key}") for key, old in zip(keys, value, strict=True)}
    return _convert_part(value, kind, field) if is_dataclass(kind) else _convert_scalar(value, kind, field)


def _convert_scalar(value: Any, kind: Any, field: str, rule: str = "must be {}") -> Any:
    """Convert a scalar, such as a number, a bool or a string, to the type `kind`."""
    truths = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}
    # for each type, the types that may be converted to it
    convertible = {int: (int, str), float: (int, float, str), str: (str, int, float, bool)}
    type_names = {int: "a whole number", float: "a number", bool: "true or false", str: "a text"}
    try:
        if kind is Any or (type(value) is kind and kind is not float):
            return value
        if kind is bool:
            return truths[str(value).lower()]
        if type(value) not in convertible.get(kind, (type(value),)):
            raise TypeError
        scalar = kind[value] if issubclass(kind, Enum) else kind(value)
    except KeyError, TypeError, ValueError:
        require(False, field, rule.format(type_names.get(kind, f"a {kind.__name__}")), value)
    if kind is float:
        require(isfinite(scalar), field, "must be finite", scalar)
    return scalar


def _convert_part(value: Any, kind: Any, field: str) -> Any:
    """Return a nested component. It is built here if its class comes from the annotation, not from `_target_`."""
    if isinstance(value, dict) and "_target_" in value and isabstract(kind):  # a component inside a dict setting
        value = build(OmegaConf.create(value), field)
    if isinstance(value, dict) and not isabstract(kind):
        return instantiate(kind, value, field)
    if isinstance(value, str | int):
        settings = [setting.name for setting in fields(kind)]
        raise UserError(f"{field} {_explain_part(field, kind.__name__, str(value), settings)}")
    require(isinstance(value, kind), field, f"must be a {kind.__name__}", value)
    return value


def target_class(node: DictConfig, field: str) -> type:
    """Return the dataclass that `node._target_` names.

    Raises:
        UserError: if it names no dataclass, or the class lacks an abstract method or a class attribute.
    """
    path = str(node.get("_target_"))
    module, _, name = path.rpartition(".")
    reads.watch(module)
    try:
        with seed_users_import(module):
            cls = getattr(import_module(module), name)
    except (NameClash, UserError) as error:
        raise UserError(f"{field}._target_={path}: {error}") from error
    except ModuleNotFoundError as error:
        if not module.startswith(str(error.name)):
            raise
        _require_own_name(module, field)
        places = "in this repository, among the installed packages or in the folder given by --config-dir"
        raise UserError(f"{field}._target_={path}: there is no module {error.name!r} {places}") from error
    except (AttributeError, ValueError) as error:
        _require_own_name(module, field)
        raise UserError(f"{field}._target_={path} names no class: write module.Class") from error
    if field == "algorithm.schedule" and not is_dataclass(cls):
        kinds = "a subclass of twinclock.Schedule or of LRScheduler, or a function with an argument `optimizer`"
        raise UserError(f"{field}._target_={path} is no schedule: name {kinds} (docs/guides/optimizers.md)")
    if not (isinstance(cls, type) and is_dataclass(cls)):
        raise UserError(f"{field}._target_={path} is not a dataclass: decorate it with @dataclass(frozen=True)")
    if missing := [*sorted(getattr(cls, "__abstractmethods__", ())), *_list_unset_attributes(cls)]:
        raise UserError(f"{field}._target_={path} lacks {' and '.join(missing)}: define it in the class")
    return cls


def seed_users_import(module: str) -> AbstractContextManager[None]:
    """Return the context in which a module is imported. For a user's module, the random generators are seeded."""
    if not reads.is_users(module):
        return nullcontext()
    return seed_import(module)


def _list_unset_attributes(cls: type) -> list[str]:
    """Return the class attributes that a base class declares without a value, and that no class sets."""
    return [name for name, hint in hints_of(cls).items() if get_origin(hint) is ClassVar and not hasattr(cls, name)]


def _explain_missing_field(cls: type, key: str, field: str) -> str:
    """Return advice on a key that a YAML file sets and its class lacks; "" if no file sets the key.

    The user has forgotten the field, or the decorator that makes it a setting.
    """
    path = f"{cls.__module__}.{cls.__qualname__}"
    texts = {file: file.read_text("utf-8", "replace") for file in found(f"{field.replace('.', '/')}/*.yaml")}
    files = [file for file, text in texts.items() if f"_target_: {path}\n" in text and f"\n{key}: " in text]
    if not files:
        return ""
    is_annotated = key in annotated_in(cls)
    remedy = "decorate the class with @dataclass(frozen=True)" if is_annotated else f"add one, such as `{key}: float`"
    return f"{files[-1]} sets {key}, and {path} has no such field: {remedy}"


def _require_own_name(module: str, field: str) -> None:
    """Refuse a user's module that is shadowed by another module of the same name. The message names both files."""
    name = module.partition(".")[0]
    users_files = found(f"{name}.py") + found(f"{name}/__init__.py")
    imported_file = getattr(sys.modules.get(name), "__file__", None)
    if users_files and imported_file and not users_files[-1].samefile(imported_file):
        hidden = f"{users_files[-1]} is hidden by another module of that name, {imported_file}"
        raise UserError(f"{field}._target_={module}...: {hidden}: rename yours")


def class_path(component: Any) -> str:
    """Return the `_target_` of a component."""
    return f"{type(component).__module__}.{type(component).__qualname__}"


def _read_setting(node: DictConfig, key: str, field: str, hint: Any) -> Any:
    """Return a setting's value. A mapping with a `_target_` is built, unless the field is unknown or takes a dict."""
    if OmegaConf.is_missing(node, key):
        return "???"
    try:
        value = node[key]
    except OmegaConfBaseException as error:
        reason = str(error).splitlines()[0].removeprefix("UserError raised while resolving interpolation: ")
        raise UserError(f"{field}: {reason}") from error
    stays_plain = hint is None or any(get_origin(member) is dict for member in (hint, *get_args(hint)))
    if isinstance(value, DictConfig) and "_target_" in value and not stays_plain:
        return build(value, field)
    return OmegaConf.to_container(value, resolve=True) if OmegaConf.is_config(value) else value


def _explain_part(field: str, kind: str, option: str, settings: Sequence[str] = ()) -> str:
    """Return advice on a nested component: how to choose its option, or to change its settings.

    >>> _explain_part("algorithm.server", "Optimizer", "adam")
    'has settings of its own, and is chosen with a slash: algorithm/optimizer@algorithm.server=adam'
    >>> _explain_part("algorithm.mesh", "Mesh", "1x2", ["data", "tensor"])
    'has settings of its own, which are set one by one: algorithm.mesh.data, algorithm.mesh.tensor'
    """
    parent, _, name = field.partition(".")
    group = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", kind).lower()
    if found(f"{parent}/{name}/"):
        owning_group = group_with(parent, name, option)
        return f"has settings of its own, and is chosen with a slash: {parent}/{owning_group}={option}"
    if found(f"{parent}/{group}/"):
        return f"has settings of its own, and is chosen with a slash: {parent}/{group}@{field}={option}"
    return f"has settings of its own, which are set one by one: {', '.join(f'{field}.{name}' for name in settings)}"


def group_with(parent: str, name: str, option: str) -> str:
    """Return the group under `parent` that has this option: `name` if it does, or else another group.

    >>> group_with("algorithm", "schedule", "cosine"), group_with("algorithm", "schedule", "gpipe")
    ('schedule', 'pipeline_schedule')
    """
    groups = sorted(path.parent.name for path in found(f"{parent}/*/{option}.yaml"))
    return name if name in groups or not groups else groups[0]


def unknown_key(path: str, key: str, names: list[str]) -> str:
    """Return an error message for an unknown key, which suggests a similar one.

    >>> unknown_key("hardware.num_wrokers", "num_wrokers", ["num_workers", "strict"])
    'hardware.num_wrokers is not a setting: did you mean num_workers? (num_workers, strict)'
    """
    close = nearest(key, names)
    listed = ", ".join(names)
    advice = f"did you mean {close}? ({listed})" if close else f"use one of {listed}"
    hints = [advice] if names else []
    if owners := _name_owners(path):
        hints.insert(0, f"it belongs to {owners}")
    return f"{path} is not a setting" + (f": {'; here, '.join(hints)}" if hints else "")


def nearest(word: str, names: Sequence[str]) -> str:
    """Return the name that a user probably means; "" if none is similar.

    >>> names = ["learning_rate", "batch_size", "delay"]
    >>> nearest("dealy", names), nearest("lr", names), nearest("colour", names)
    ('delay', 'learning_rate', '')
    >>> nearest("adamW", ["adam", "adamw"])
    'adamw'
    """
    if close := difflib.get_close_matches(word.lower(), names, n=1):
        return close[0]
    for name in names:
        if word == "".join(part[:1] for part in name.split("_")):  # the user has typed the name's initials
            return name
    return ""


def _name_owners(path: str) -> str:
    """Return the options of a group that have this setting, as an override such as "data=streamed"; "" if none.

    >>> _name_owners("data.num_servers"), _name_owners("data.nonsense"), _name_owners("algorithm.optimizer.momentum")
    ('data=streamed', '', 'algorithm/optimizer=momentum|muon|nesterov')
    """
    place, _, key = path.rpartition(".")
    group = place.replace(".", "/")
    files = found(f"{group}/*.yaml") if group else ()
    owners = {file.stem for file in files if f"\n{key}: " in file.read_text("utf-8", "replace")}
    return f"{group}={'|'.join(sorted(owners))}" if owners else ""


def _join_keys(field: str, key: str) -> str:
    return f"{field}.{key}" if field and key else field or key
