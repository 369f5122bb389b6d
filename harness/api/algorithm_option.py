"""Turns an algorithm that is a Python object into an option (a YAML file) of Hydra's config group `algorithm`.

The option gets a folder for --config-dir, like one that a user writes. It has a YAML file, and a module that loads the
classes which only a notebook or a script defines. The folder is named by its content, so an edit makes a new one.
"""

import hashlib
import json
import os
import sys
from contextlib import suppress
from dataclasses import MISSING, Field, fields, is_dataclass
from enum import Enum
from pathlib import Path
from typing import Any

import yaml
from omegaconf import OmegaConf

from algorithms.base import Algorithm
from harness.api.objects import loaded, write_object
from harness.errors import UserError, require, unwritable
from harness.rules import annotated_in, hints_of
from harness.settings.build import build, setting_names
from harness.settings.folders import CONF
from harness.settings.options import plain

# A part is a component of an algorithm. For each base class of parts, these are its config group and plainest option.
PARTS = {
    "Optimizer": ("optimizer", "sgd"),
    "Schedule": ("schedule", "constant"),
    "Compression": ("compression", "none"),
    "Combining": ("combining", "mean"),
    "Inner": ("inner", "none"),
    "Mixing": ("mixing", "ring"),
}
USUAL_OPTION = "all_reduce"  # it has the problem's learning rate and batch size, and the settings of `DataParallel`
_MODULE = '''"""Loads an algorithm that was given to Twinclock as an object."""

from pathlib import Path

from {loader} import load_classes

globals().update(load_classes(Path(__file__).parents[1] / "{file}", __name__))
'''


def find_class(algorithm: Any) -> type[Algorithm]:
    """Return the class of the argument `algorithm=`, which is a class or an instance.

    Raises:
        UserError: if it is no algorithm, or lacks what every algorithm defines.
    """
    cls: type[Any] = algorithm if isinstance(algorithm, type) else type(algorithm)
    rule = 'must be a subclass of twinclock.Algorithm or an instance of one; an option is a setting, "algorithm=NAME"'
    require(issubclass(cls, Algorithm), "algorithm=", rule, algorithm)
    lacking = sorted(cls.__abstractmethods__)
    if not hasattr(cls, "synchronous"):
        lacking.append("synchronous")
    if lacking:
        raise UserError(f"algorithm={cls.__name__} lacks {' and '.join(lacking)}: define it in the class")
    return cls


def write_option(algorithm: Any, objects_dir: Path, config_dir: str | Path | None) -> Path:
    """Write an option that is named after an algorithm's class, and return the folder for --config-dir.

    Args:
        config_dir: the user's folder. A command takes only one, so the new folder has links to its files.

    Raises:
        UserError: if the class cannot be pickled, or a setting has no form in YAML.
    """
    cls = find_class(algorithm)
    classes = _Classes(f"notebook_{cls.__name__}")
    files = {f"algorithm/{cls.__name__}.yaml": yaml.safe_dump(_describe_option(algorithm, classes), sort_keys=False)}
    if classes.by_name:
        pickle = write_object("algorithm", (classes.by_name, classes.resolve_annotations()), objects_dir)
        files[f"{classes.module}.py"] = _MODULE.format(loader=__name__, file=pickle.name)
    users_folder = None if config_dir is None else Path(config_dir).absolute()
    require(users_folder is None or users_folder.is_dir(), "config_dir=", "must be a folder", str(config_dir))
    digest = hashlib.sha256(json.dumps([files, str(users_folder)]).encode()).hexdigest()[:16]
    folder = objects_dir / f"{cls.__name__}-{digest}"
    try:
        (folder / "algorithm").mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            if not (folder / name).exists():  # a rewritten file would look edited, and the baseline would be run again
                unfinished = folder / f".{os.getpid()}.{id(text)}"
                unfinished.write_text(text, "utf-8")
                unfinished.replace(folder / name)
        if users_folder:
            _link_entries(users_folder, folder)
            _link_entries(users_folder / "algorithm", folder / "algorithm")
    except OSError as error:
        raise UserError(unwritable(folder, error)) from error
    return folder


def load_classes(path: Path, module: str) -> dict[str, type]:
    """Load pickled classes and assign them to `module`, so that `_target_` and pickles for workers can name them."""
    by_name, annotations = loaded(str(path))
    for cls, hints in annotations.items():
        cls.__annotations__ = hints
    for name, cls in by_name.items():
        cls.__module__ = module
        cls.__qualname__ = name
    return dict(by_name)


class _Classes:
    """Gives classes their `_target_`, and collects those that another process cannot import."""

    def __init__(self, module: str) -> None:
        self.module = module
        self.by_name: dict[str, type] = {}

    def add(self, cls: type) -> str:
        """Return the `_target_` of a class."""
        if _is_importable(cls):
            return f"{cls.__module__}.{cls.__name__}"
        is_unique = self.by_name.setdefault(cls.__name__, cls) is cls
        rule = "must not have parts of two classes with one name: run the cells that make the parts again"
        require(is_unique, "algorithm=", rule, cls.__name__)
        return f"{self.module}.{cls.__name__}"

    def resolve_annotations(self) -> dict[type, dict[str, Any]]:
        """Return the annotations of the classes and their bases, since only this process can evaluate quoted ones."""
        annotations = {}
        for cls in self.by_name.values():
            for base in cls.__mro__:
                if not _is_importable(base):
                    hints = hints_of(base)
                    annotations[base] = {name: hints[name] for name in sorted(annotated_in(base))}
        return annotations


def _is_importable(cls: type) -> bool:
    return cls.__module__ != "__main__" and getattr(sys.modules.get(cls.__module__), cls.__name__, None) is cls


def _describe_option(algorithm: Any, classes: _Classes) -> dict[str, Any]:
    """Return an option's YAML. A setting has the instance's value, the class's default, or else the usual option's."""
    cls = find_class(algorithm)
    usual_option = _read_usual_option(cls)
    by_name = {field.name: field for field in fields(cls)}
    groups = []
    settings = {"_target_": classes.add(cls)}
    for key, name in setting_names(cls).items():
        default = _get_default(by_name[name])
        value = default if algorithm is cls else getattr(algorithm, name)  # `algorithm` is a class or an instance
        described = _describe_value(value, classes, f"algorithm.{key}") if value is not MISSING else MISSING
        group, option = _find_group(cls, by_name[name], usual_option)
        if group and (value is MISSING or value == default):
            # An unchanged part goes into the defaults list, so that "algorithm/optimizer=adam" can replace it.
            # If the option would build another part, the entry is None, and the class's own default applies.
            groups.append({group: option if value is MISSING or _is_option(value, group, option) else None})
        elif value is MISSING:
            settings[key] = usual_option.get(key, "???")  # Hydra's mark for a value that the user must set
        else:
            settings[key] = described
    return {"defaults": [*groups, "_self_"], **settings}


def _get_default(field: Field) -> Any:
    return field.default_factory() if callable(field.default_factory) else field.default


def _read_usual_option(cls: type) -> dict[str, Any]:
    """Return the YAML of the built-in algorithm from which a class is derived, or else that of `USUAL_OPTION`."""
    for base in cls.__mro__:
        file = CONF / "algorithm" / f"{base.__module__.rpartition('.')[2]}.yaml"  # an option is named as its module is
        if file.is_file() and plain(file).get("_target_") == f"{base.__module__}.{base.__name__}":
            return plain(file)
    return plain(CONF / "algorithm" / f"{USUAL_OPTION}.yaml")


def _find_group(cls: type, field: Field, usual_option: dict[str, Any]) -> tuple[str, str]:
    """Return a field's entry in a defaults list, such as ("optimizer@outer", "sgd"); ("", "") if it has no group."""
    hint = hints_of(cls)[field.name]
    name = field.name
    kind = getattr(hint, "__name__", "") if is_dataclass(hint) else ""  # a user's enum may be named `Schedule` too
    if hint is Any:  # only type checkers may have imported the part's class, so its name has to do
        kind = getattr(field.type, "__forward_arg__", field.type)
    if not is_dataclass(hint) and kind not in PARTS:
        return "", ""
    for entry in usual_option.get("defaults", []):
        if isinstance(entry, dict):
            ((key, option),) = entry.items()
            if key.rpartition("@")[2] == name:  # a key is "group@field", or only "group" if the field has that name
                return key, option
    group, option = PARTS.get(kind, ("", ""))
    return (group if group in ("", name) else f"{group}@{name}"), option


def _is_option(part: Any, group: str, option: str) -> bool:
    """Return whether a part, such as an optimizer, equals the one that this option of this group would build."""
    file = CONF / "algorithm" / group.partition("@")[0] / f"{option}.yaml"
    with suppress(UserError, OSError):  # the option may need other files
        return bool(build(OmegaConf.create(plain(file)), "algorithm.part") == part)
    return False


def _describe_value(value: Any, classes: _Classes, setting: str) -> Any:
    """Return a setting's value as a YAML file states it."""
    if is_dataclass(type(value)):
        part = {"_target_": classes.add(type(value))}
        for key, name in setting_names(type(value)).items():
            part[key] = _describe_value(getattr(value, name), classes, f"{setting}.{key}")
        return part
    if isinstance(value, list | tuple):
        return [_describe_value(item, classes, setting) for item in value]
    if isinstance(value, dict):
        return {key: _describe_value(item, classes, f"{setting}.{key}") for key, item in value.items()}
    if isinstance(value, Enum):
        classes.add(type(value))
        return value.name
    if type(value).__module__ == "numpy" and not value.shape:
        value = value.item()
    rule = "must be a number, a text, a part, or a list or dictionary of these: make any other object a global variable"
    require(value is None or type(value) in (bool, int, float, str), setting, rule, value)
    return value


def _link_entries(source: Path, folder: Path) -> None:
    """Link each entry of `source` into `folder`, unless `folder` already has that name or lies inside the entry."""
    for entry in source.glob("[!.]*"):
        if entry.name != "__pycache__" and not folder.resolve().is_relative_to(entry.resolve()):
            with suppress(FileExistsError):
                (folder / entry.name).symlink_to(entry)
    for link in folder.iterdir():
        if link.is_symlink() and not link.exists():  # the user has deleted its file since the last call
            link.unlink(missing_ok=True)
