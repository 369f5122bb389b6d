"""Replaces `resume=FOLDER` on the command line by the arguments of the run or the sweep in that folder."""

from collections.abc import Sequence
from pathlib import Path

from hydra.core.override_parser.types import Quote, QuotedString

from harness.commands.sweeps.resume import KEY, saved_arguments, sweep_continued
from harness.errors import UserError
from harness.settings.arguments import is_override, is_sweep


def continued(arguments: Sequence[str]) -> list[str]:
    """Return the arguments of the sweep or run that `resume=` names, or the given ones without `resume=`.

    Raises:
        UserError: if there is no such sweep, or it was started with other overrides than those beside `resume=`.
    """
    asked = [each for each in arguments if each.startswith(KEY)]
    if not asked:
        return list(arguments)
    name, rest = asked[-1].removeprefix(KEY), [each for each in arguments if each not in asked]
    name = name[1:-1] if name[:1] in ("'", '"') and name[-1] == name[0] else name
    return sweep_continued(name, rest) if is_sweep(arguments) else _of_run(name, rest)


def _of_run(name: str, given: Sequence[str]) -> list[str]:
    """Return the arguments that continue the run in a folder. The given overrides are added to its own."""
    directory, asked = Path(name), f"{KEY}{name}"
    if name == "last" or saved_arguments(directory) is not None:
        raise UserError(f"{asked} continues a sweep, and this is a single run: add -m, or name the folder of a run")
    if not (directory / "manifest.json").is_file():
        raise UserError(f"{asked} must name the folder of a run, such as runs/<date>/<time>-ddp-cpu: this is not one")
    saved = saved_arguments(directory, "manifest.json")
    if saved is None:
        raise UserError(f"{asked} names a run without checkpoints: start a new one with checkpoint.every_s=600")
    again = {each.partition("=")[0] for each in given if is_override(each)}
    saved = [each for each in saved if not (is_override(each) and each.partition("=")[0] in again)]
    place = QuotedString(str(directory), Quote.single).with_quotes()
    return [*saved, *given, f"hydra.run.dir={place}", "hydra.output_subdir=null", "++resume=true"]
