"""Replaces `resume=FOLDER` on the command line by the arguments of the run or the sweep in that folder."""

from collections.abc import Sequence
from pathlib import Path

from hydra.core.override_parser.types import Quote, QuotedString

from harness.commands.sweeps.resume import KEY, saved_arguments, sweep_continued, sweep_restarted
from harness.errors import UserError
from harness.records.jobs import AUTO
from harness.settings.arguments import is_override, is_sweep
from harness.settings.outside_hydra import composed_as_typed
from harness.settings.saved_command import SavedCommand


def continued(arguments: Sequence[str], says: bool = True) -> list[str]:
    """Return the arguments of the sweep or run that `resume=` names, and change to its working directory.

    Args:
        says: whether to print where the run's code and data are.

    Raises:
        UserError: if there is no such sweep, or the overrides beside `resume=` lack one of its values.
    """
    asked = [each for each in arguments if each.startswith(KEY)]
    rest = [each for each in arguments if each not in asked]
    name = asked[-1].removeprefix(KEY) if asked else None
    if name and name[0] in ("'", '"') and name[-1] == name[0]:
        name = name[1:-1]
    if is_sweep(arguments):
        return sweep_restarted(rest, name == AUTO) if name in (None, AUTO) else sweep_continued(str(name), rest)
    if name is None:
        return rest
    return [*rest, f"++{KEY}{AUTO}"] if name == AUTO else _of_run(name, rest, says)


def _of_run(name: str, given: Sequence[str], says: bool) -> list[str]:
    """Return the arguments that continue the run in a folder: the run's saved overrides, then the given ones."""
    directory = Path(name)
    asked = f"{KEY}{name}"
    if name == "last" or saved_arguments(directory) is not None:
        raise UserError(f"{asked} continues a sweep, and this is a single run: add -m, or name the folder of a run")
    if not (directory / "manifest.json").is_file():
        such = f"such as runs/<date>/<time>-ddp-cpu, or be {AUTO}"
        raise UserError(f"{asked} must name the folder of a run, {such}: this is not one")
    command = SavedCommand.read(directory, "manifest.json")
    if command is None:
        raise UserError(f"{asked} names a run without checkpoints: start a new one with checkpoint.every_s=600")
    saved, given = command.entered(given, says)
    again = {_key(each) for each in given if is_override(each) and each not in saved}
    kept = [each for each in saved if not (is_override(each) and (_key(each) in again or each in given))]
    place = QuotedString(str(command.places.now), Quote.single).with_quotes()
    own = [f"hydra.run.dir={place}", "hydra.output_subdir=null", "++resume=true"]
    return [*_fitting(kept, given, again), *given, *own]


def _fitting(saved: Sequence[str], given: Sequence[str], again: set[str]) -> list[str]:
    """Return the saved arguments without the settings that a newly chosen option, such as an algorithm, lacks."""
    groups = tuple(f"{key.replace('/', '.')}." for key in again if "." not in key)
    doubtful = [each for each in saved if is_override(each) and _key(each).replace("/", ".").startswith(groups)]
    lacking = list(doubtful)

    def composes() -> bool:
        return composed_as_typed([*(each for each in saved if each not in lacking), *given]) is not None

    if not doubtful or not composes():  # Hydra will say what is wrong
        return list(saved)
    # options come first, since they bring their own settings
    for each in sorted(doubtful, key=lambda each: "/" not in _key(each)):
        lacking.remove(each)
        lacking += [] if composes() else [each]
    return [each for each in saved if each not in lacking]


def _key(override: str) -> str:
    return override.partition("=")[0]
