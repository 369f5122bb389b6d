"""Rebuilds command lines from recorded runs: that of their sweep, and one that repeats them with other settings."""

import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

lazy import yaml  # few comparisons need it

from harness.compare.grouping.cells import Cell
from harness.compare.reading.run import ComparedRun
from harness.errors import UserError
from harness.settings.folders import SWEEP_FILE
from harness.terminal.calls import choose_wording, reword_commands
from harness.terminal.commands import name_launcher, select_slurm_overrides, typed
lazy from harness.settings.nesting import check_yaml
lazy from harness.settings.saved_command import SavedCommand  # imports Hydra

DROPPED = ("seed", "sweep", "replay", "resume", "tracking.id")  # settings that belong to the earlier run or its sweep
OF_ONE_SWEEP = ("resume", "hydra.sweep.dir", "hydra.sweeper.only_like")  # a new sweep must not repeat these
TARGET_KEYS = ("target.loss", "target.metric", "target.value", "target.mode")


def command(cell: Cell, settings: Sequence[str], seeds: Sequence[int] = ()) -> str:
    """Return the command that repeats a cell with the overrides `settings`, quoted for a shell; "" if it is unknown.

    Args:
        seeds: the seeds to run; by default those of the cell.
    """
    recorded = _find_command(cell)
    if recorded is None:
        return ""
    recorded_arguments, folder = recorded
    replaced = {*DROPPED, *map(_parse_key, settings)}  # the keys of the recorded arguments to leave out
    seeds = seeds or sorted({run.seed for run in cell.runs})
    arguments = []
    is_on_slurm = bool(select_slurm_overrides(recorded_arguments))
    if len(seeds) > 1 or is_on_slurm:
        arguments.append("-m")  # Hydra's multirun
    arguments += [argument for argument in recorded_arguments if _parse_key(argument) not in replaced]
    arguments.append("seed=" + ",".join(str(seed) for seed in seeds))
    arguments += settings
    if cell.machine == "torchrun" and not is_on_slurm:
        return f"{name_launcher(cell.first_run.manifest.get('num_hosts'))} {shlex.join(arguments)}"
    return _format_command(arguments, folder)


def list_target_overrides(run: ComparedRun) -> list[str]:
    """Return the overrides that give a run's command the target of its table; [] if it has that target."""
    if not (run.has_new_target or run.has_searched_target):  # with another budget, a search would take another target
        return []
    target = run.target
    return [f"target.metric={target.metric}", f"target.value={target.level}", f"target.mode={target.mode}"]


def take_compared_target(arguments: Sequence[str], runs: Sequence[ComparedRun]) -> list[str]:
    """Return a command's arguments with the target that `compare --target` has given some runs, in place of theirs."""
    for run in runs:
        if run.is_retargeted and not run.has_chosen_target:  # new runs without a target choose one again
            kept = [argument for argument in arguments if _parse_key(argument) not in TARGET_KEYS]
            return [*kept, *list_target_overrides(run)]
    return list(arguments)


def list_sweep_commands(runs: Sequence[ComparedRun]) -> list[str]:
    """Return the command of each sweep to which some runs belong, quoted for a shell."""
    commands = []
    for folder in find_sweep_folders(runs):
        with suppress(UserError, OSError):  # a report is still useful without its command
            saved = SavedCommand.read(folder, SWEEP_FILE)
            if saved:
                # `only_like` names jobs of the earlier sweep, which a new one lacks. So all settings get all seeds.
                arguments = [word for word in saved.arguments if _parse_key(word) != "hydra.sweeper.only_like"]
                commands.append(f"twinclock run {shlex.join(arguments)}")
    return commands


def repeat_sweep(runs: Sequence[ComparedRun], settings: Sequence[str] = ()) -> str:
    """Return the command that starts the sweep of some runs anew, with overrides; "" unless they have one sweep."""
    folders = find_sweep_folders(runs)
    is_one_sweep = len(folders) == 1 and all(run.directory.absolute().is_relative_to(folders[0]) for run in runs)
    saved = SavedCommand.read(folders[0], SWEEP_FILE) if is_one_sweep else None
    if saved is None or not saved.arguments:
        return ""
    replaced = {*OF_ONE_SWEEP, *map(_parse_key, settings)}
    arguments = [saved.move_paths(argument) for argument in saved.arguments if _parse_key(argument) not in replaced]
    arguments = take_compared_target([*arguments, *settings], runs)
    shell_command = _format_command(arguments, saved.places.found(saved.places.working))
    return choose_wording(shell_command, "sweep", take_compared_target(settings, runs))


def repeat_with_twin(real_runs: Sequence[ComparedRun], twin: str) -> str:
    """Return the command of the first real run's sweep, with the hardware `twin` in place of its simulated machines.

    For a run outside a sweep, this is the command of its twin, or "" if it has recorded none.
    """
    first = real_runs[0]
    folders = find_sweep_folders([first])
    saved = SavedCommand.read(folders[0], SWEEP_FILE) if folders else None
    if saved is None:
        return reword_commands(first.summary).get("run/twin_command", "")
    machines = dict.fromkeys(run.machine for run in real_runs if run.directory.absolute().is_relative_to(folders[0]))
    hardware = f"hardware={','.join([*machines, twin])}"
    arguments = []
    for argument in saved.arguments:
        # Keep `hardware.x=...` only if the real machine has the setting x. The new `hardware=...` is added below.
        group, *names = re.split("[./@]", _parse_key(argument))  # "hardware.memory.sockets" gives three parts
        is_real_setting = group == "hardware" and names and names[0] in first.config["hardware"]
        if (group != "hardware" or is_real_setting) and _parse_key(argument) not in ("sweep", *OF_ONE_SWEEP):
            arguments.append(saved.move_paths(argument))
    changes = [hardware, *_list_twin_placement(real_runs)]
    folder = saved.places.found(saved.places.working)  # the sweep's working directory, even if the project has moved
    shell_command = _format_command([*arguments, *changes], folder)
    return choose_wording(shell_command, "sweep", changes)  # a caller in Python gets a call of `sweep` instead


def _list_twin_placement(real_runs: Sequence[ComparedRun]) -> list[str]:
    """Return the overrides that give a twin the sockets and policies on which all these real runs agree."""
    commands = [shlex.split(run.summary.get("run/twin_command", "")) for run in real_runs]
    overrides = [word for word in commands[0] if word.startswith("hardware.memory.")]
    common_words = set(commands[0]).intersection(*commands)
    return [override for override in overrides if override in common_words]


def _format_command(arguments: Sequence[str], folder: Path) -> str:
    """Return a command that runs in a folder, from which relative paths and the user's modules are resolved."""
    if folder.is_dir() and not folder.samefile("."):
        return f"(cd {shlex.quote(str(folder))} && twinclock run {shlex.join(arguments)})"
    return f"{typed('run')} {shlex.join(arguments)}"  # `typed` gives "twinclock run", or what works in the user's shell


def find_sweep_folders(runs: Sequence[ComparedRun]) -> list[Path]:
    """Return the folders of the sweeps to which some runs belong."""
    parents: list[Path] = []
    for run in runs:
        parents += run.directory.absolute().parents
    folders = []
    for folder in dict.fromkeys(parents):
        with suppress(OSError):  # a parent folder may belong to another user
            if (folder / SWEEP_FILE).is_file():
                folders.append(folder)
    return folders


def _parse_key(argument: str) -> str:
    return argument.partition("=")[0].lstrip("+~")


def _find_command(cell: Cell) -> tuple[list[str], Path] | None:
    """Return the arguments and the working folder of the first run in the cell that has recorded its arguments."""
    for run in cell.runs:
        arguments, folder = read_hydra_command(run)
        if "arguments" in run.manifest:  # a resumed run's arguments are newer than Hydra's copy
            arguments = [*run.manifest["arguments"], *select_slurm_overrides(arguments)]
        if arguments:
            return arguments, folder
    return None


def read_hydra_command(run: ComparedRun) -> tuple[list[str], Path]:
    """Return Hydra's copy of a run's arguments, which is empty if it was not kept, and the run's working folder."""
    try:
        file = run.directory / ".hydra" / "hydra.yaml"
        text = file.read_text(encoding="utf-8")
        check_yaml(text, str(file))
        hydra = yaml.safe_load(text)["hydra"]
        arguments = []  # first the folders in which Hydra looked for the user's configs
        for source in hydra["runtime"]["config_sources"]:
            if source["provider"] == "command-line":
                arguments.append(f"--config-dir={source['path']}")
        arguments += [word for word in hydra["overrides"]["hydra"] if _parse_key(word) == "hydra.searchpath"]
        arguments += hydra["overrides"]["task"] + select_slurm_overrides(hydra["overrides"]["hydra"])
        return arguments, Path(hydra["runtime"]["cwd"])
    except OSError, LookupError, TypeError, ValueError, yaml.YAMLError:
        return [], Path()
