"""Makes the folder of a tuning, and finds it and its arguments again for `resume=`."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any

from harness.errors import UserError, require, unwritable
from harness.records import mixed_loss, stream_loss
from harness.records.canonical import to_json
from harness.records.migrations import formats
from harness.records.migrations.asked_settings import list_answers
from harness.records.migrations.tunings import TUNES_BATCH, WEIGHS_REPLICAS, migrate_tuning_
from harness.records.places import places_entry
from harness.settings.folders import CONF, TUNING_FILE, folders
lazy from harness.settings.arguments import list_changed_overrides  # imports Hydra, unlike --help
lazy from harness.settings.saved_command import SavedCommand
lazy from harness.settings.secret_settings import take_secrets

MAY_CHANGE = ("runs_dir=", "hydra/", "hydra.")  # the overrides that may be added to `resume=`


def begin(
    runs_dir: Path,
    arguments: Sequence[str],
    default_problems: Mapping[str, str] | None = None,
    tunes_batch: bool = True,
) -> Path:
    """Make the folder of a new tuning. Save its arguments, and the paths by which it finds a project that has moved.

    Args:
        default_problems: the problems of the algorithms for which neither the user nor a preset has chosen one.
        tunes_batch: whether the rows tune the batch sizes that are not typed.

    Raises:
        UserError: if the folder cannot be written.
    """
    folder = runs_dir / "tunings" / datetime.now().strftime("%Y-%m-%d_%H-%M-%S-%f")
    try:
        folder.mkdir(parents=True)
        possible_paths = (argument.partition("=")[2] for argument in arguments)
        content: dict[str, Any] = {formats.KEY: formats.TUNING_FORMAT, "arguments": list(arguments)}
        content |= {mixed_loss.KEY: mixed_loss.AVERAGED, "default_problems": dict(default_problems or {})}
        content[stream_loss.KEY] = stream_loss.FAIR
        content[TUNES_BATCH] = tunes_batch
        content[WEIGHS_REPLICAS] = True
        _built_in, *users_config_folders = folders(arguments)
        content |= places_entry(folder, users_config_folders, possible_paths)
        (folder / TUNING_FILE).write_text(to_json(content, indent=2) + "\n", encoding="utf-8")
    except OSError as error:
        raise UserError(unwritable(folder, error)) from error
    return folder


def read_arguments(folder: Path) -> dict[str, Any]:
    """Return what `begin` has saved of the tuning in a folder, in today's form.

    Raises:
        UserError: if that file is damaged, or has a newer format.
    """
    content = formats.read_command_file(folder / TUNING_FILE, formats.TUNING_FORMAT)
    migrate_tuning_(content, [file.stem for file in (CONF / "algorithm").glob("*.yaml")])
    return content


def continued(arguments: Sequence[str]) -> tuple[list[str], Path | None]:
    """Return the arguments of a tuning, and its folder if `resume=` names one. Flags and launchers may be added.

    Raises:
        UserError: if there is no such tuning, or the arguments add settings that the tuning did not have.
    """
    resumes = [argument for argument in arguments if argument.startswith("resume=")]
    if not resumes:
        return list(arguments), None
    rest = [argument for argument in arguments if argument not in resumes]
    name = resumes[-1].removeprefix("resume=")
    runs_dirs = [word.removeprefix("runs_dir=") for word in rest if word.startswith("runs_dir=")]
    runs_dir = runs_dirs[-1] if runs_dirs else "runs"
    newest = max((Path(runs_dir).expanduser() / "tunings").glob("*"), default=Path(runs_dir))
    folder = newest if name == "last" else Path(name).expanduser()
    if (folder / TUNING_FILE).is_file():
        read_arguments(folder)  # this refuses a damaged or newer file
    if (command := SavedCommand.read(folder, TUNING_FILE)) is None:
        raise UserError(f"resume={name} must name a tuning, such as runs/tunings/<time>: {folder} is none")
    rest = take_secrets(command.arguments, rest)
    for word in list_changed_overrides(command.arguments, rest):
        is_allowed = word.startswith(MAY_CHANGE) or word in list_answers(command.arguments, rest)
        require(is_allowed, f"resume={name}", "continues with its own settings: leave out others, or resume=", word)
    saved, rest = command.entered(rest)  # changes to the tuning's working directory, and adapts the paths to that
    return [*saved, *rest], command.places.now  # the tuning's folder, as an absolute path
