"""Reads the command line saved in the folder of a run, sweep or tuning. Repeating it runs the code that it names.

So the user is told where that code is before it is imported. Code inside the folder itself runs only if the user names
it with --config-dir.
"""

import json
import os
import re
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from typing import Self

from harness.environment.working_directory import work_in
from harness.errors import UserError
from harness.records.places import Places
from harness.records.secret_values import hide_arguments
from harness.settings.arguments import is_override
from harness.settings.composing import quoted
from harness.settings.folders import CONF, CONFIG_DIR, folders, shown

CONFIG_PATH = ("--config-path", "-cp")
CONFIG_NAME = ("--config-name", "-cn")
HARMLESS = ("-m", "--multirun", *CONFIG_NAME, "--tune", "--seeds", "--jobs", "--json", "--html", "--recipe")
# An absolute path in an override. It follows file://, or a sign that begins a value, such as = or a quote.
_ABSOLUTE = re.compile(r"""(?:(?<=file://)|(?<=[=:,\['"])|(?<=[:,] ))/(?!/)[^'",\]}]*""")
_TARGET = re.compile(r"""_target_['"]?\s*[=:]\s*['"]?([\w.]+)""")  # the dotted name after `_target_`
_OF_ALGORITHM_OBJECT = re.compile(r"/objects/\w+-[0-9a-f]{16}$")  # see harness/api/algorithm_option.py
_KNOWN = ("algorithms.", "harness.", "hardware.", "torch.nn.", "torch.optim.")  # a `_target_` in these gets no note


@dataclass(frozen=True)
class SavedCommand:
    """The arguments stored in a record. `places` finds the paths in them again, even if the project has moved."""

    arguments: Sequence[str]
    places: Places

    @classmethod
    def read(cls, directory: Path, file: str) -> Self | None:
        """Return the command in a JSON file of a folder; None if it has none."""
        try:
            content = json.loads((directory / file).read_text(encoding="utf-8"))
            return cls(hide_arguments(map(str, content["arguments"])), Places.of(directory, content))
        except OSError, ValueError, LookupError, TypeError:
            return None

    def entered(self, given: Sequence[str], says: bool = True) -> tuple[list[str], list[str]]:
        """Change to the command's working directory, even if the project has moved, and say what it will import.

        Args:
            given: the arguments that the user has typed beside `resume=`. Their --config-dir replaces the saved one.
            says: whether to print the notes.

        Returns:
            the saved arguments and the given ones, with paths that are valid in that working directory.

        Raises:
            UserError: if the saved arguments name code inside the record's own folder, or have an unknown flag.
        """
        field = f"resume={shown(self.places.now)}"
        given = list(_map_folders(given, os.path.abspath))
        saved = [self.move_paths(argument) for argument in _map_folders(self.arguments, self.places.found)]
        for flags in (CONFIG_DIR, CONFIG_PATH):
            if any(argument in flags for argument in given):  # drop the saved flag and its value
                pairs = pairwise(["", *saved])
                saved = [argument for before, argument in pairs if {before, argument}.isdisjoint(flags)]
        saved_flags = [argument.partition("=")[0] for argument in saved if argument.startswith("-")]
        for flag in saved_flags:
            if flag not in (*HARMLESS, *CONFIG_DIR, *CONFIG_PATH):
                raise UserError(f"{field} would pass {flag}, which resume= does not repeat: type the command yourself")
        working = self.places.found(self.places.working)
        working = working if working.is_dir() else Path.cwd()
        self.refuse_enclosed_code(saved, given, working)
        for folder in _list_code_folders(saved, working):
            if _OF_ALGORITHM_OBJECT.search(str(folder)):
                with suppress(OSError):  # the error about a missing option follows
                    self.places.follow_links_(folder)
        for note in _list_notes(saved, given, working) if says else ():
            print(f"note: {field} {note}", flush=True)
        if working != Path.cwd():
            work_in(working)
        return saved, given

    def refuse_enclosed_code(self, saved: Sequence[str], typed: Sequence[str], working: Path) -> None:
        """Refuse saved arguments that name code in the record's folder, unless a `typed` --config-dir has that code.

        Raises:
            UserError: with the --config-dir that allows the code.
        """
        trusted = [folder.resolve() for folder in _list_code_folders(typed, Path.cwd())]
        code = [*_list_code_folders(saved, working), *_list_code_paths(saved, working), *_list_named_modules(saved)]
        for path in map(Path.resolve, code):
            if path.is_relative_to(self.places.now.resolve()) and not any(map(path.is_relative_to, trusted)):
                field = f"resume={shown(self.places.now)}"
                flag = f"--config-dir {shlex.quote(shown(path if path.is_dir() else path.parent))}"
                cause = f"{field} would run code that came with it, in {shown(path)}"
                raise UserError(f"{cause}: if you trust it, add {flag}")

    def restore_paths(self, override: str) -> str:
        """Return an override with its absolute paths as they were saved, which undoes what `entered` did to them."""
        return _ABSOLUTE.sub(lambda path: self._saved_paths.get(path[0], path[0]), override)

    @cached_property
    def _saved_paths(self) -> dict[str, str]:
        """The absolute paths in the saved overrides, by their current location."""
        paths = (path for override in filter(is_override, self.arguments) for path in _ABSOLUTE.findall(override))
        return {self._find_path(path): path for path in paths}

    def _find_path(self, saved: str) -> str:
        current = self.places.found(saved)
        return saved if current == Path(os.path.abspath(saved)) else str(current)

    def move_paths(self, argument: str) -> str:
        """Return an override with its absolute paths updated to the project's current location."""
        changed = _ABSOLUTE.sub(lambda path: self._find_path(path[0]), argument) if is_override(argument) else argument
        return argument if changed == argument else quoted(changed)


def _map_folders(arguments: Sequence[str], move: Callable[[str], object]) -> Iterator[str]:
    """Yield the arguments, with each folder of options split from its flag and mapped through `move`."""
    for before, argument in zip(["", *arguments], arguments, strict=False):
        flag, _, value = argument.partition("=")
        if before in CONFIG_DIR or (before in CONFIG_PATH and os.path.isabs(argument)):
            yield str(move(argument))
        elif value and flag in (*CONFIG_DIR, *CONFIG_PATH, *CONFIG_NAME):
            yield from _map_folders([flag, value], move)
        else:
            yield argument


def _list_code_folders(arguments: Sequence[str], working: Path) -> list[Path]:
    """Return the folders from which a command line takes options, whose files name the code to import."""
    main = [CONF.parent / path for flag, path in pairwise(arguments) if flag in CONFIG_PATH]
    names = [name for flag, name in pairwise(arguments) if flag in CONFIG_NAME and "/" in name]
    return [*main, *((CONF / name).parent for name in names), *(working / folder for folder in folders(arguments)[1:])]


def _list_code_paths(arguments: Sequence[str], working: Path) -> Iterator[Path]:
    """Yield the paths in overrides that hold code: pickles, models with `trust_remote_code`, and search paths."""
    has_own_code = any("trust_remote_code" in argument for argument in arguments)
    for key, _, value in (override.partition("=") for override in filter(is_override, arguments)):
        names = re.findall(r"""path['"]?\s*:\s*['"]?([^'",}]+\.pt)""", value) if "_target_" in value else []
        if "env_set" in key or (has_own_code and key.lstrip("+") in ("problem.model", "problem.tokenizer")):
            names = re.findall(r"""[^'",:{}]+""", value)
        yield from filter(os.path.exists, (working / name.strip() for name in names))


def _list_named_modules(arguments: Sequence[str]) -> Iterator[Path]:
    """Yield the modules and packages on `sys.path` that dotted names in overrides may mean."""
    values = " ".join(override.partition("=")[2] for override in filter(is_override, arguments))
    for module in re.findall(r"(?<![\w./])([A-Za-z_][\w.]*)[.:]\w+", values):
        paths = (Path(folder, module.replace(".", "/") + end) for folder in sys.path for end in (".py", "/__init__.py"))
        yield from filter(os.path.exists, paths)


def _list_notes(saved: Sequence[str], typed: Sequence[str], working: Path) -> Iterator[str]:
    """Yield what a resumed command imports and calls beyond the known packages, and where it works."""
    places = list(_list_code_folders([*saved, *typed], working))
    places += [path if path.is_dir() else path.parent for path in _list_code_paths(saved, working)]
    if places:
        yield f"imports code from {', '.join(dict.fromkeys(map(os.path.abspath, places)))}"
    targets = []
    for argument in saved:
        targets += [name for name in _TARGET.findall(argument) if not name.startswith(_KNOWN)]
    if targets:
        yield f"calls {', '.join(dict.fromkeys(targets))}"
    if working != Path.cwd():
        yield f"works in {working}"
