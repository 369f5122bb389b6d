"""Tells the defaults of conf/ from the values that a user has chosen, and replaces defaults."""

from functools import cached_property
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, OmegaConf

from harness.settings.folders import CONF
from harness.settings.invocation import Invocation
from harness.settings.options import option_files, plain, with_parts

ABSENT = object()


class Defaults:
    """The defaults in one composed configuration.

    Attributes:
        notes: a sentence for each setting that was replaced; "" if it has kept its value.
    """

    def __init__(self, config: DictConfig, invocation: Invocation) -> None:
        self.config, self.choices, self._invocation = config, invocation.choices, invocation
        self.notes: dict[str, str] = {}
        self._files: dict[str, list[Path]] = {}

    def has(self, key: str) -> bool:
        """Return whether a setting is as one of our files has it, and the user has not chosen it."""
        value = written(self.config, key)
        return value is not ABSENT and not self.is_chosen(key) and value == self._in_our_file(key)

    def is_chosen(self, key: str) -> bool:
        """Return whether the command line, the experiment's file or the user's file of an option names a setting."""
        if key.removesuffix("._target_") in self._typed:
            return True
        group, _, rest = key.partition(".")
        places = [(file, key) for file in self._files_of("experiment")]
        places += [(file, rest) for file in self._files_of(group) if not file.resolve().is_relative_to(CONF.resolve())]
        return any(written(plain(file), name) is not ABSENT for file, name in places)

    def replace_(self, key: str, value: Any, reason: str) -> None:
        """Replace a setting in the configuration, and note the reason."""
        is_new = OmegaConf.select(self.config, key) != value
        OmegaConf.update(self.config, key, value)
        shown = f"{value:g}" if isinstance(value, float) else {None: "null", False: "false"}.get(value, value)
        self.notes[key] = f"{key}={shown} replaces the default, since {reason}" if is_new else ""

    @cached_property
    def _typed(self) -> set[str]:
        keys = (each.partition("=")[0].lstrip("+~") for each in self._invocation.hydra.overrides.task)
        return {key.replace("/", ".") for key in keys}

    def _files_of(self, group: str) -> list[Path]:
        """Return the file of a group's chosen option, or [] if there is none."""
        if group not in self._files:
            name = self.choices.get(group)
            files = option_files(self._invocation.sources, group) if name else ()
            self._files[group] = [file for file in files if file.stem == name]
        return self._files[group]

    def _in_our_file(self, key: str) -> Any:
        """Return a setting as it is written in our file of the innermost option that holds it."""
        names = key.split(".")
        for depth in reversed(range(1, len(names))):
            if (option := self.choices.get(group := "/".join(names[:depth]))) is None:
                continue
            if not (file := CONF / group / f"{option}.yaml").is_file():
                return ABSENT
            own = written(plain(file), rest := ".".join(names[depth:]))
            return written(with_parts(file, group), rest) if own is ABSENT else own
        return written(plain(CONF / "config.yaml"), key)


def written(settings: Any, key: str) -> Any:
    """Return a setting as it is written, with its interpolation unresolved; `ABSENT` if there is none.

    >>> written(OmegaConf.create({"a": {"b": "${c}"}, "c": 1}), "a.b"), written({"a": 1}, "a.b") is ABSENT
    ('${c}', True)
    """
    for name in key.split("."):
        if isinstance(settings, DictConfig):
            settings = dict(settings.items_ex(resolve=False, keys=[name]))
        settings = settings.get(name, ABSENT) if isinstance(settings, dict) else ABSENT
    return settings
