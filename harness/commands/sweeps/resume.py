"""Continues a sweep that was interrupted or had failures: `python run.py -m resume=last`."""

import json
import shlex
from collections.abc import Sequence
from pathlib import Path

from hydra.core.override_parser.types import Quote, QuotedString
from omegaconf import OmegaConf

from harness.errors import UserError, unwritable
from harness.records.canonical import to_json
from harness.settings.arguments import FLAGS, is_override, of_hydra
from harness.settings.folders import CONF, shown
from harness.terminal.commands import typed

FILE = "sweep.json"  # the arguments that started the sweep
KEY = "resume="


def begin(directory: Path, arguments: Sequence[str], continues: bool) -> None:
    """Create the folder of a sweep and save its arguments. A continued sweep keeps its folder as it is.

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
        path.write_text(to_json({"arguments": list(arguments)}, indent=2) + "\n", encoding="utf-8")
    except OSError as error:
        raise UserError(unwritable(path, error)) from error


def how_to_continue(directory: Path) -> str:
    """Return a sentence with the command that continues a sweep."""
    return f"to continue: {typed('run')} -m {shlex.quote(KEY + shown(directory))}"


def sweep_continued(name: str, rest: Sequence[str]) -> list[str]:
    """Return the arguments that continue the sweep in a folder, or the `last` one.

    Raises:
        UserError: if there is no such sweep, or it was started with other overrides than those in `rest`.
    """
    directory = _newest(rest) if name == "last" else Path(name)
    saved = saved_arguments(directory)
    if saved is None:
        raise UserError(f"{KEY}{name} must name the folder of a sweep, such as runs/sweeps/<time>: this is not one")
    if _own(rest) and _own(rest) != _own(saved):
        raise UserError(
            f"{KEY}{name} continues a sweep with its own overrides, which are {shlex.join(sorted(_own(saved)))}: "
            f"leave out others, or start a new sweep without {KEY}"
        )
    place = QuotedString(str(directory), Quote.single).with_quotes()
    others = [each for each in rest if of_hydra(each)]  # such as another launcher
    return [*saved, *others, f"hydra.sweep.dir={place}", "hydra.sweeper.resume=true"]


def _newest(arguments: Sequence[str]) -> Path:
    """Return the folder of the newest sweep with the same overrides, or of the newest one if none are given."""
    given = [each.partition("=")[2] for each in arguments if each.startswith("runs_dir=")]
    sweeps = Path(given[-1] if given else OmegaConf.load(CONF / "config.yaml").runs_dir) / "sweeps"
    for directory in sorted(sweeps.glob("*"), reverse=True):  # by their names, which are times
        saved = saved_arguments(directory)
        if saved is not None and _own(arguments) in (set(), _own(saved)):
            return directory
    which = f"was started with {shlex.join(sorted(_own(arguments)))}" if _own(arguments) else "can go on"
    raise UserError(f"{KEY}last: no sweep in {sweeps} {which}: start one without {KEY}last")


def saved_arguments(directory: Path, file: str = FILE) -> list[str] | None:
    """Return the arguments that started a sweep, or a run with checkpoints; None if the file has none."""
    try:
        return list(json.loads((directory / file).read_text(encoding="utf-8"))["arguments"])
    except (OSError, ValueError, KeyError):
        return None


def _own(arguments: Sequence[str]) -> set[str]:
    """Return the overrides that decide the sweep's runs, not its folder or its launcher."""
    own = [each for each in arguments if is_override(each) and not of_hydra(each) and each not in FLAGS]
    return {each for each in own if not each.startswith("runs_dir=")}
