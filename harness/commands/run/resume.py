"""Replaces `resume=FOLDER` on the command line by the arguments of the run or the sweep in that folder."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from hydra.core.override_parser.types import Quote, QuotedString

from harness.commands.sweeps.resume import KEY, saved_arguments, sweep_continued, sweep_restarted
from harness.errors import UserError
from harness.records.jobs import AUTO, jobs_of
from harness.records.secret_values import export_secrets, hide_arguments
from harness.runner.resume.command import describe_command
from harness.settings.arguments import is_override, is_sweep, list_changed_overrides, read_setting_key, select_options
from harness.settings.default_problem import choose_default_problem, list_default_problems
from harness.settings.from_environment import settings_from_environment
from harness.settings.invocation import Invocation
from harness.settings.outside_hydra import composed_as_typed, name_stored_problem
from harness.settings.saved_command import SavedCommand
from harness.settings.secret_settings import take_secrets
lazy from harness.records.record import Record  # only a resume needs it


def continued(arguments: Sequence[str], says: bool = True) -> list[str]:
    """Return the arguments of the sweep or run that `resume=` names, and change to its working directory.

    Args:
        says: whether to print where the run's code and data are.

    Raises:
        UserError: if there is no such sweep, or the overrides beside `resume=` lack one of its values.
    """
    resumes = [argument for argument in arguments if argument.startswith(KEY)]
    others = hide_arguments(argument for argument in arguments if argument not in resumes)
    export_secrets(" ".join(others))
    name = resumes[-1].removeprefix(KEY) if resumes else None
    if name and name[0] in ("'", '"') and name[-1] == name[0]:
        name = name[1:-1]
    if is_sweep(arguments):
        if name in (None, AUTO):  # a launcher may have restarted the sweep, which then goes on even without `resume=`
            return sweep_restarted(others, is_asked=name == AUTO)
        return sweep_continued(str(name), others)
    if name not in (None, AUTO):
        return _continue_run(str(name), others, says)
    others += _name_problem_of_fixed_folder(others)
    if name == AUTO:
        others.append(f"++{KEY}{AUTO}")
    if name == AUTO or jobs_of(os.environ):
        others += _name_run_of_other_default(others)
    return others


def _name_run_of_other_default(arguments: Sequence[str]) -> list[str]:
    """Return the overrides that continue a repeated command's run, if it began with another default problem."""
    overrides = list(filter(is_override, arguments))
    config = None if "problem" in map(read_setting_key, overrides) else composed_as_typed(arguments)
    if config is None or "runs_dir" not in config:  # a user's Hydra application may lack it
        return []
    invocation = Invocation(config)
    algorithm = invocation.choices.get("algorithm", "")
    today = choose_default_problem(algorithm, overrides).name
    if invocation.choices.get("problem") != today or not invocation.has_new_directory:
        return []
    from_environment = settings_from_environment(config)
    for problem in (today, *list_default_problems(algorithm)):
        folder = describe_command(config, invocation, from_environment, problem).earlier_folder()
        if folder is not None:
            return [] if problem == today else [f"problem={problem}", *_name_folder(folder)]
    return []


def _name_folder(folder: Path) -> list[str]:
    """Return the overrides by which a run takes the folder of an earlier one."""
    return [f"hydra.run.dir={QuotedString(str(folder), Quote.single).with_quotes()}", "hydra.output_subdir=null"]


def _name_problem_of_fixed_folder(arguments: Sequence[str]) -> list[str]:
    """Return the override that keeps the problem of a run with checkpoints, if a repeated command names its folder."""
    folders = [word.partition("=")[2].strip("'\"") for word in arguments if word.startswith("hydra.run.dir=")]
    if not folders or SavedCommand.read(Path(folders[-1]), "manifest.json") is None:
        return []
    manifest = _read_manifest(Path(folders[-1]))
    options = filter(is_override, select_options(manifest["arguments"]))
    chosen = {word for word in options if not word.startswith(("problem=", "++"))}
    return name_stored_problem(arguments, manifest) if chosen.issubset(arguments) else []  # else it is another command


def _read_manifest(directory: Path) -> dict[str, Any]:
    return Record(directory).manifest()


def _continue_run(name: str, typed: Sequence[str], says: bool) -> list[str]:
    """Return the arguments that continue the run in a folder: the run's saved overrides, then the given ones."""
    directory = Path(name)
    setting = f"{KEY}{name}"
    if name == "last" or saved_arguments(directory) is not None:
        raise UserError(f"{setting} continues a sweep, and this is a single run: add -m, or name the folder of a run")
    if not (directory / "manifest.json").is_file():
        example = f"such as runs/<date>/<time>-ddp-cpu, or be {AUTO}"
        raise UserError(f"{setting} must name the folder of a run, {example}: this is not one")
    manifest = _read_manifest(directory)
    command = SavedCommand.read(directory, "manifest.json")
    if command is None:
        raise UserError(f"{setting} names a run without checkpoints: start a new one with checkpoint.every_s=600")
    saved, typed = command.entered(take_secrets(command.arguments, typed), says)  # changes the working directory
    changed_keys = set(map(_get_key, list_changed_overrides(saved, typed)))
    changed_keys |= {key.lstrip("+") for key in changed_keys}  # a saved `key=1` must not come before a typed `+key=2`
    superseded = [word for word in filter(is_override, saved) if _get_key(word) in changed_keys or word in typed]
    still_valid = [word for word in saved if word not in superseded]  # without those that were changed or typed again
    resuming = [*_name_folder(command.places.now), "++resume=true"]
    still_valid += name_stored_problem([*still_valid, *typed], manifest)
    return [*_drop_obsolete(still_valid, typed, changed_keys), *typed, *resuming]


def _drop_obsolete(saved: Sequence[str], typed: Sequence[str], changed_keys: set[str]) -> list[str]:
    """Return the saved arguments without the settings that a newly chosen option, such as an algorithm, lacks."""
    groups = tuple(f"{key.replace('/', '.')}." for key in changed_keys if "." not in key)  # such as "algorithm."
    doubtful = [word for word in filter(is_override, saved) if _get_key(word).replace("/", ".").startswith(groups)]
    dropped = list(doubtful)  # at first, all saved settings within the changed groups

    def composes() -> bool:
        return composed_as_typed([*(word for word in saved if word not in dropped), *typed]) is not None

    if not doubtful or not composes():  # Hydra will say what is wrong
        return list(saved)
    # Put back each override with which the run still composes. Those with a slash, such as algorithm/optimizer=adam,
    # go first, since they choose the files that define the settings which the others change.
    for override in sorted(doubtful, key=lambda override: "/" in _get_key(override), reverse=True):
        dropped.remove(override)
        if not composes():
            dropped.append(override)
    return [word for word in saved if word not in dropped]


def _get_key(override: str) -> str:
    return override.partition("=")[0]
