"""Continues a sweep that was interrupted or had failures: `twinclock run -m resume=last`."""

import json
import os
import re
import shlex
from collections.abc import Sequence
from pathlib import Path

from hydra.core.override_parser.types import Quote, QuotedString
from omegaconf import OmegaConf

from harness.errors import UserError, unwritable
from harness.records.canonical import digest, to_json
from harness.records.jobs import AUTO, Command, jobs_of
from harness.records.places import places_entry
from harness.settings.arguments import FLAGS, is_override, of_hydra
from harness.settings.defaults import SWEEP_FILE, SWEEP_MARK
from harness.settings.folders import CONF, CONFIG_DIR, folders, shown
from harness.settings.saved_command import SavedCommand
from harness.terminal.commands import typed

FILE = SWEEP_FILE
KEY = "resume="
FITS = "settings_fit_options"  # a key of the file, which the sweeps of earlier versions lack


def begin(directory: Path, arguments: Sequence[str], continues: bool) -> None:
    """Create the folder of a sweep and save its arguments. The folder of a resumed sweep stays unchanged.

    Raises:
        UserError: if the folder has another sweep, or cannot be written.
    """
    path = directory / FILE
    if continues:
        return
    if path.exists():
        other = f"choose a new folder, or continue that sweep: {KEY}{shown(directory)}"
        raise UserError(f"hydra.sweep.dir={shown(directory)} must not hold another sweep: {other}")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        values = (value.strip("'\"") for each in arguments for value in re.split("[=,]", each)[1:])
        content = {"arguments": list(arguments), "command": _identity(arguments), SWEEP_MARK: True, FITS: True}
        content |= places_entry(directory, folders(arguments)[1:], values)
        path.write_text(to_json(content, indent=2) + "\n", encoding="utf-8")
    except OSError as error:
        raise UserError(unwritable(path, error)) from error
    _command(arguments).remember(directory)


def has_every_combination(directory: Path) -> bool:
    """Return whether an earlier version began the sweep in a folder, and has numbered a job for every combination."""
    try:
        return FITS not in json.loads((directory / FILE).read_text(encoding="utf-8"))
    except (OSError, ValueError, TypeError):
        return False


def how_to_continue(directory: Path) -> str:
    """Return a sentence with the command that continues a sweep."""
    return f"to continue: {typed('run')} -m {shlex.quote(KEY + shown(directory))}"


def sweep_restarted(arguments: Sequence[str], is_asked: bool) -> list[str]:
    """Return a sweep's arguments, changed to resume the earlier sweep if the launcher's job has restarted.

    Args:
        is_asked: whether `resume=auto` was typed, which continues the newest sweep with these overrides.
    """
    command = _command(arguments)
    fixed = _value(arguments, "hydra.sweep.dir")
    directory = command.earlier_folder()
    if is_asked:
        found = [Path(fixed)] if fixed and "${" not in fixed else _sweeps(arguments)
        directory = next((each for each in found if _saved_identity(each) == _identity(arguments)), None)
    if directory is None or saved_arguments(directory) is None:
        return [*arguments]
    command.remember(directory)
    return [*arguments, *_going_on(directory)]


def sweep_continued(name: str, rest: Sequence[str]) -> list[str]:
    """Return the arguments that resume the sweep in the folder `name`, or the newest sweep if `name` is "last".

    Raises:
        UserError: if there is no such sweep, or it was started with other overrides than those in `rest`.
    """
    directory = _newest(rest) if name == "last" else Path(name)
    command = SavedCommand.read(directory, FILE)
    if command is None:
        such = f"such as runs/sweeps/<time>, or be last or {AUTO}"
        raise UserError(f"{KEY}{name} must name the folder of a sweep, {such}: this is not one")
    if _own(rest) and _own(rest) != _own(saved := command.arguments):
        raise UserError(
            f"{KEY}{name} continues a sweep with its own overrides, which are {shlex.join(sorted(_own(saved)))}: "
            f"leave out others, or start a new sweep without {KEY}"
        )
    saved, rest = command.entered(rest)
    pairs = zip(["", *rest], rest, strict=False)
    # Hydra's own overrides, such as a launcher
    others = [each for before, each in pairs if of_hydra(each) or {before, each} & {*CONFIG_DIR}]
    return [*saved, *others, *_going_on(command.places.now)]


def _going_on(directory: Path) -> list[str]:
    return [f"hydra.sweep.dir={QuotedString(str(directory), Quote.single).with_quotes()}", "hydra.sweeper.resume=true"]


def _command(arguments: Sequence[str]) -> Command:
    """Return the `Command` by which a restarted job finds its sweep. It has no jobs if another sweeper is used."""
    jobs = [] if _value(arguments, "hydra/sweeper") not in ("", "twinclock") else jobs_of(os.environ)
    runs_dir = _runs_dir(arguments) if jobs else Path()
    return Command(runs_dir, [_identity(arguments), _value(arguments, "hydra.sweep.dir"), os.getcwd()], jobs)


def _identity(arguments: Sequence[str]) -> str:
    """Return a hash of the overrides that decide a sweep's runs, and of the environment variables that they use."""
    values = [os.environ.get(name) for name in sorted(re.findall(r"oc\.env:(\w+)", " ".join(_own(arguments))))]
    return digest([_own(arguments), folders(arguments)[1:], values])


def _saved_identity(directory: Path) -> str | None:
    try:
        return str(json.loads((directory / FILE).read_text(encoding="utf-8"))["command"])
    except (OSError, ValueError, LookupError, TypeError):
        return None


def _value(arguments: Sequence[str], key: str) -> str:
    return ["", *(each.partition("=")[2].strip("'\"") for each in arguments if each.startswith(f"{key}="))][-1]


def _runs_dir(arguments: Sequence[str]) -> Path:
    config = OmegaConf.load(CONF / "config.yaml")
    config.runs_dir = _value(arguments, "runs_dir") or config.runs_dir
    return Path(config.runs_dir)


def _sweeps(arguments: Sequence[str]) -> list[Path]:
    """Return the folders of all sweeps, the newest first. The folders are named by their start times."""
    return sorted((_runs_dir(arguments) / "sweeps").glob("*"), reverse=True)


def _newest(arguments: Sequence[str]) -> Path:
    """Return the folder of the newest sweep with the same overrides, or of the newest one if none are given."""
    for directory in _sweeps(arguments):
        saved = saved_arguments(directory)
        if saved is not None and _own(arguments) in (set(), _own(saved)):
            return directory
    which = f"was started with {shlex.join(sorted(_own(arguments)))}" if _own(arguments) else "can go on"
    raise UserError(f"{KEY}last: no sweep in {_runs_dir(arguments) / 'sweeps'} {which}: start one without {KEY}last")


def saved_arguments(directory: Path, file: str = FILE) -> list[str] | None:
    """Return the arguments that started a sweep, or a run with checkpoints; None if the file has none."""
    command = SavedCommand.read(directory, file)
    return None if command is None else [*command.arguments]


def _own(arguments: Sequence[str]) -> set[str]:
    """Return the overrides that decide the sweep's runs, without the overrides of its folder or its launcher."""
    own = [each for each in arguments if is_override(each) and not of_hydra(each) and each not in FLAGS]
    return {each for each in own if not each.startswith("runs_dir=")}
