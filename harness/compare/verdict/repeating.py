"""The commands of recorded runs: that of their sweep, and one that repeats them with other settings."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from harness.compare.grouping.cells import Cell
from harness.compare.reading.run import Run
from harness.errors import UserError
from harness.terminal.commands import typed

DROPPED = ("seed", "sweep", "replay", "resume", "tracking.id")  # settings that belong to the earlier run or its sweep


def command(cell: Cell, settings: Sequence[str]) -> str:
    """Return the command that repeats all seeds of a cell, quoted for a shell; "" if its command is unknown."""
    recorded = next(filter(None, map(_recorded, cell.runs)), None)
    if recorded is None:
        return ""
    arguments, folder = recorded
    replaced = {*DROPPED, *map(_key, settings)}
    seeds = [str(seed) for seed in sorted({run.seed for run in cell.runs})]
    kept = [each for each in arguments if _key(each) not in replaced]
    words = shlex.join([*["-m"] * (len(seeds) > 1), *kept, f"seed={','.join(seeds)}", *settings])
    if cell.machine == "torchrun":
        return f"the same launcher with {words}"
    # Relative paths and the user's modules are resolved from that folder.
    if folder.is_dir() and not folder.samefile("."):
        return f"(cd {shlex.quote(str(folder))} && twinclock run {words})"
    return f"{typed('run')} {words}"


def list_sweep_commands(runs: Sequence[Run]) -> list[str]:
    """Return the command of each sweep to which some runs belong, quoted for a shell."""
    from harness.settings.defaults import SWEEP_FILE  # noqa: PLC0415 - imports Hydra
    from harness.settings.saved_command import SavedCommand  # noqa: PLC0415

    found = []
    for folder in dict.fromkeys(each for run in runs for each in run.directory.absolute().parents):
        with suppress(UserError, OSError):  # a report is still useful without its command
            if (folder / SWEEP_FILE).is_file() and (saved := SavedCommand.read(folder, SWEEP_FILE)):
                found.append(f"twinclock run {shlex.join(saved.arguments)}")
    return found


def _key(argument: str) -> str:
    return argument.partition("=")[0].lstrip("+~")


def _recorded(run: Run) -> tuple[list[str], Path] | None:
    """Return the arguments of a run and the folder in which it was started; None if they were not kept."""
    import yaml  # noqa: PLC0415 - few comparisons need it

    from harness.settings.nesting import check_yaml  # noqa: PLC0415

    try:
        file = run.directory / ".hydra" / "hydra.yaml"
        check_yaml(text := file.read_text(encoding="utf-8"), str(file))
        hydra = yaml.safe_load(text)["hydra"]
        sources = hydra["runtime"]["config_sources"]
        overrides = hydra["overrides"]
        found = [f"--config-dir={each['path']}" for each in sources if each["provider"] == "command-line"]
        found += [each for each in overrides["hydra"] if _key(each) == "hydra.searchpath"]
        arguments, folder = [*found, *overrides["task"]], Path(hydra["runtime"]["cwd"])
    except (OSError, LookupError, TypeError, ValueError, yaml.YAMLError):
        arguments = []
        folder = Path()
    arguments = run.manifest.get("arguments", arguments)  # a resumed run's arguments are newer than Hydra's copy
    return (arguments, folder) if arguments else None
