"""Tells the defaults of conf/ from the values that a user has chosen, and replaces defaults."""

import json
import re
from collections.abc import Collection, Iterable
from functools import cached_property
from typing import Any

from omegaconf import DictConfig, OmegaConf

from harness.settings.folders import CONF
from harness.settings.invocation import Invocation
from harness.settings.options import plain, with_parts
from harness.settings.users_files import MergedFile, find_written_settings, list_merged_files

ABSENT = object()  # stands for a setting that does not exist, since None is a valid value
REPLACES = " replaces the default, since "  # stands between the setting and the reason in a note
RESUMING = "resuming from "  # begins the note of a run that goes on


def is_routine(note: str) -> bool:
    """Return whether a note only says which default a run has taken, or where it has resumed."""
    return REPLACES in note or note.startswith(RESUMING)


class Defaults:
    """The defaults in one composed configuration. "Our files" are those in conf/.

    A setting is *typed* if the command line names it, and *chosen* if the command line, a user's file or a preset (a
    file of experiment/ or sweep/) names it. It is *unwritten* if none of these names it and it has our file's value.
    *Usual* means as in our file of the run's algorithm. `has` says whether a setting is a default that may be replaced.

    Args:
        also_chosen: further settings that count as chosen.

    Attributes:
        notes: by key, a sentence for each setting that was replaced; "" if it has kept its value.
    """

    def __init__(self, config: DictConfig, invocation: Invocation, also_chosen: Collection[str] = ()) -> None:
        self.config = config
        self.choices = invocation.choices
        self.notes: dict[str, str] = {}
        self._invocation = invocation
        self._kept = also_chosen
        self._replaced: dict[str, Any] = {}  # the original value of each replaced setting

    def has(self, key: str) -> bool:
        """Return whether a setting is as one of our files has it, and the user has not chosen it."""
        return self.is_unwritten(key) and not self.is_chosen(key)

    def is_unwritten(self, key: str) -> bool:
        """Return whether a setting is as one of our files has it, though it may refer to one that the user has set."""
        value = written(self.config, key)
        if not self.may_change or value is ABSENT or key in self._chosen:
            return False
        return value == self.find_our_value(key)

    def is_chosen(self, key: str) -> bool:
        """Return whether the command line or a user's file names a setting, or one that the setting refers to."""
        referred = re.findall(r"\$\{([\w.]+)\}", str(written(self.config, key)))  # the a.b of each ${a.b}
        part = key.removesuffix("._target_")  # choosing a part, such as algorithm.optimizer, also chooses its class
        return not self._chosen.isdisjoint([key, part, *referred])

    def is_typed(self, key: str) -> bool:
        """Return whether the command line names a setting, or one of the settings inside it."""
        return any(f"{typed}.".startswith(f"{key}.") for typed in self._typed)

    def is_in_users_file(self, key: str) -> bool:
        """Return whether a file outside conf/ has a setting or a part of it, or chooses its class."""
        if not self.may_change:
            return True
        part = key.removesuffix("._target_")
        return any(part in file.groups or overlaps(key, file.values) for file in self._merged_files if not file.is_ours)

    def has_users_value(self, key: str) -> bool:
        """Return whether a file outside conf/ gives a setting a value itself, and not by an interpolation."""
        values: dict[str, Any] = {}
        for file in self._merged_files:  # a later file overrides the earlier ones
            values |= {name: value for name, value in file.values.items() if overlaps(key, [name])}
        return self.is_in_users_file(key) and not any("${" in str(value) for value in values.values())

    def count_as_chosen_(self, key: str) -> None:
        """Let a setting count as the user's choice from now on, so that no rule replaces it."""
        self._chosen.add(key)

    def has_usual_optimizer(self) -> bool:
        """Return whether the algorithm has the kind of optimizer that our file chooses, or takes none."""
        our_optimizer = written(self._usual_algorithm, "optimizer._target_")
        return bool(written(self.config, "algorithm.optimizer._target_") == our_optimizer)

    def has_usual(self, name: str) -> bool:
        """Return whether a setting or a whole part of the algorithm is as in our file, and is not chosen."""
        key = f"algorithm.{name}"
        if self._usual_algorithm is None or any(f"{chosen_key}.".startswith(f"{key}.") for chosen_key in self._chosen):
            return False
        algorithm = OmegaConf.to_container(self.config.algorithm)
        return bool(written(algorithm, name) == written(self._usual_algorithm, name))

    def find_our_option(self, group: str) -> str | None:
        """Return the option in conf/ that a group's choice is or extends; None if there is none."""
        option = self.choices.get(group)
        if (CONF / group / f"{option}.yaml").is_file():
            return option
        for file in reversed(self._merged_files):  # the choice is a user's file, so look for our file that it extends
            folder, _, name = file.name.rpartition("/")
            if file.is_ours and folder == group and file.package == group.replace("/", "."):
                return name
        return None

    def replace_(self, key: str, value: Any, reason: str) -> bool:
        """Replace a setting by a value or an interpolation, and note the reason. Return whether its value changed."""
        before = OmegaConf.select(self.config, key)
        default = self._replaced.setdefault(key, before)
        OmegaConf.update(self.config, key, value)
        now = OmegaConf.select(self.config, key)
        shown = f"{now:g}" if isinstance(now, float) else now
        if now is None or isinstance(now, bool):
            shown = json.dumps(now)
        self.notes[key] = f"{key}={shown}{REPLACES}{reason}" if now != default else ""
        return bool(now != before)

    @cached_property
    def _usual_algorithm(self) -> object:
        """The settings in our files of the run's algorithm, in plain types; None if it extends none of ours."""
        option = self.find_our_option("algorithm")
        if option is None:
            return None
        return OmegaConf.to_container(with_parts(CONF / "algorithm" / f"{option}.yaml", "algorithm"))

    @cached_property
    def _merged_files(self) -> list[MergedFile]:
        return list_merged_files(self._invocation) if self.may_change else []

    @cached_property
    def _typed(self) -> set[str]:
        return {override.partition("=")[0].lstrip("+~").replace("/", ".") for override in self._invocation.overrides}

    @cached_property
    def _chosen(self) -> set[str]:
        return {*self._typed, *self._kept, *find_written_settings(self._merged_files)}

    @cached_property
    def may_change(self) -> bool:
        """Whether defaults may be replaced, which needs the files and the overrides that the run was composed from."""
        return self._invocation.hydra.job.config_name is not None

    def find_our_value(self, key: str) -> Any:
        """Return a setting as it is written in our file of the innermost option that holds it."""
        names = key.split(".")
        for depth in reversed(range(1, len(names))):  # for the key a.b.c, try the group a/b, and then the group a
            group = "/".join(names[:depth])
            if self.choices.get(group) is None:
                continue
            option = self.find_our_option(group)
            if option is None:
                return ABSENT
            file = CONF / group / f"{option}.yaml"
            name = ".".join(names[depth:])
            value = written(plain(file), name)
            return written(with_parts(file, group), name) if value is ABSENT else value
        return written(plain(CONF / "config.yaml"), key)


def overlaps(key: str, others: Iterable[str]) -> bool:
    """Return whether a dotted key is one of some others, lies below one, or holds one.

    >>> overlaps("a.b", ["a"]), overlaps("a.b", ["a.b.c"]), overlaps("a.b", ["a.bc"])
    (True, True, False)
    """
    return any(f"{key}.".startswith(f"{other}.") or other.startswith(f"{key}.") for other in others)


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
