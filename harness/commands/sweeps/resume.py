"""Continues a sweep that was interrupted or had failures, or adds jobs to it: `twinclock run -m resume=last`."""

import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from hydra.core.override_parser.types import Quote, QuotedString
from omegaconf import OmegaConf

from harness.commands.sweeps.saved import KEY, ONLY_LIKE, SavedJob, SavedSweep, decides_runs, identify_sweep, save_sweep
from harness.commands.sweeps.typed_values import explain_lost_value, only_adds_values
from harness.environment.importing import import_without_collecting
from harness.errors import UserError
from harness.records.jobs import AUTO, Command, jobs_of
from harness.records.masking import mask_override
from harness.records.migrations.formats import NewerFormat
from harness.records.secret_values import list_variables
from harness.settings.arguments import RESUMES, is_override, of_hydra, select_last_overrides
from harness.settings.folders import CONF, CONFIG_DIR, SWEEP_FILE, folders, shown
from harness.settings.saved_command import SavedCommand
from harness.settings.secret_settings import has_settings, take_secrets
from harness.terminal.calls import choose_wording
from harness.terminal.commands import typed
lazy from harness.commands.sweeps.probe import Probe  # imports torch

FILE = SWEEP_FILE


def begin(directory: Path, arguments: Sequence[str], continues: bool, jobs: Sequence[SavedJob] = ()) -> None:
    """Create the folder of a sweep, and save its arguments and jobs. Do nothing if the command `continues` a sweep.

    Raises:
        UserError: if the folder has another sweep, or cannot be written.
    """
    if continues:
        return
    if (directory / FILE).exists():
        other = f"choose a new folder, or continue that sweep: {KEY}{shown(directory)}"
        raise UserError(f"hydra.sweep.dir={shown(directory)} must not hold another sweep: {other}")
    save_sweep(directory, arguments, jobs)
    _identify_command(arguments).remember(directory)


def extend(saved: SavedSweep, arguments: Sequence[str], jobs: Sequence[SavedJob]) -> None:
    """Save the command and the jobs of an extended sweep, so that any later `resume=` continues the larger sweep.

    Raises:
        UserError: if the folder cannot be written.
    """
    if RESUMES in arguments[-1:]:  # the overrides that resuming has appended are not saved
        arguments = arguments[: -len(_list_resume_overrides(saved.directory))]
    save_sweep(saved.directory, arguments, jobs)


def how_to_continue(directory: Path) -> str:
    """Return a sentence with the command that continues a sweep."""
    resume = KEY + shown(directory)
    return "to continue: " + choose_wording(f"{typed('run')} -m {shlex.quote(resume)}", "sweep", [resume])


def explain_how_to_end(directory: Path) -> str:
    """Return a sentence with the command that ends a sweep on Slurm, without submitting anything."""
    return f"for the ranking, the report and the dashboard: {typed('dashboard')} {shlex.quote(shown(directory))}"


def sweep_restarted(arguments: Sequence[str], is_asked: bool) -> list[str]:
    """Return a sweep's arguments, changed to resume the earlier sweep if the launcher's job has restarted.

    Args:
        is_asked: whether `resume=auto` was typed, which continues the newest sweep that these overrides extend.
    """
    command = _identify_command(arguments)
    saved = _find_for_auto(arguments) if is_asked else None
    if saved is None:
        directory = command.earlier_folder()
        saved = SavedSweep.read(directory) if directory else None
        if saved is None:
            return list(arguments)
        arguments = _renew_secrets(saved, arguments)
        was_extended = _select_run_overrides(saved.command.arguments) != _select_run_overrides(arguments)
        if was_extended:
            arguments = _replace_overrides(arguments, saved.typed)
    command.remember(saved.directory)
    return [*_renew_secrets(saved, arguments), *_list_resume_overrides(saved.directory)]


def _renew_secrets(saved: SavedSweep, arguments: Sequence[str]) -> list[str]:
    """Give a sweep the typed secrets, and return the arguments with these overrides spelled as it has saved them."""
    by_form = {mask_override(override): override for override in filter(list_variables, saved.command.arguments)}
    renewed = [word for word in filter(list_variables, arguments) if mask_override(word) in by_form]
    take_secrets(saved.command.arguments, renewed)
    return [by_form[mask_override(word)] if word in renewed else word for word in arguments]


def sweep_continued(name: str, rest: Sequence[str]) -> list[str]:
    """Return the arguments that resume the sweep in the folder `name`, or the newest sweep if `name` is "last".

    `rest` is what was typed beside `resume=`. If it has other overrides than the sweep, they replace the sweep's own,
    and the sweeper later checks that they keep all its jobs.

    Raises:
        UserError: if there is no such sweep, or `rest` lacks one of its values.
    """
    identifying = rest if has_settings(rest) else [argument for argument in rest if not list_variables(argument)]
    saved = _find_last(identifying) if name == "last" else SavedSweep.read(Path(name))
    if saved is None:
        example = f"such as runs/sweeps/<time>, or be last or {AUTO}"
        raise UserError(f"{KEY}{name} must name the folder of a sweep, {example}: this is not one")
    rest = take_secrets(saved.command.arguments, rest)
    is_same = _is_repeated(saved, rest)
    if not is_same and (difference := explain_lost_value(saved.typed, rest)):
        raise saved.refuse_extension(difference)
    arguments, rest = saved.command.entered(rest)  # changes to the sweep's working directory
    if not is_same:
        arguments = _replace_overrides(arguments, rest)
    pairs = zip(["", *rest], rest, strict=False)  # each word after the one that precedes it
    # Hydra's own overrides, such as a launcher, and --config-dir with its folder are added to the saved command.
    hydra_words = [word for before, word in pairs if of_hydra(word) or {before, word} & set(CONFIG_DIR)]
    retyped_keys = {override.partition("=")[0] for override in hydra_words if is_override(override)}
    if _select_run_overrides(rest):  # a command with overrides says anew which jobs it wants
        retyped_keys |= {f"+{ONLY_LIKE}", f"++{ONLY_LIKE}"}
    retained = [argument for argument in arguments if argument.partition("=")[0] not in retyped_keys]
    launcher = _read_last_value(hydra_words, "hydra/launcher")
    if launcher not in ("", _read_last_value(arguments, "hydra/launcher")):  # another launcher has other settings
        retained = [argument for argument in retained if not argument.lstrip("+").startswith("hydra.launcher.")]
    return [*retained, *hydra_words, *_list_resume_overrides(saved.command.places.now)]


def _find_for_auto(arguments: Sequence[str]) -> SavedSweep | None:
    """Return the newest sweep of this very command, or else the newest one that it extends."""
    if not _has_our_sweeper(arguments):
        return None
    fixed = _read_last_value(arguments, "hydra.sweep.dir")
    directories = [Path(fixed)] if fixed and "${" not in fixed else _list_sweep_folders(arguments)
    identity = identify_sweep(arguments)
    candidates = []
    for saved in _read_sweeps(directories):
        if _has_same_options(saved, arguments) and not _has_other_variables(saved):
            candidates.append(saved)
    candidates.sort(key=lambda saved: saved.content.get("command") != identity)  # the sweeps of this command go first
    return next(_filter_extended(candidates, arguments), None)


def _find_last(arguments: Sequence[str]) -> SavedSweep:
    """Return the sweep that `resume=last` means: the newest one with the typed overrides, or of all if none are typed.

    Failing that, return the newest sweep that the overrides extend, or else one whose refusal will say what differs.
    """
    sweeps = []
    for saved in _read_sweeps(_list_sweep_folders(arguments)):
        if _is_repeated(saved, arguments):
            return saved
        sweeps.append(saved)
    if not sweeps:
        folder = _find_runs_dir(arguments) / "sweeps"
        raise UserError(f"{KEY}last: no sweep in {folder} can go on: start one without {KEY}last")
    candidates = [saved for saved in sweeps if not explain_lost_value(saved.typed, arguments)]
    if len(candidates) > 1:
        return next(_filter_extended(candidates, arguments), candidates[0])
    return (candidates or sweeps)[0]


def _filter_extended(sweeps: Sequence[SavedSweep], arguments: Sequence[str]) -> Iterator[SavedSweep]:
    """Yield the sweeps all of whose jobs a command has. A `Probe` builds its jobs if the overrides cannot tell."""
    probe = None
    for saved in sweeps:
        if explain_lost_value(saved.typed, arguments):
            continue
        renewed = _renew_secrets(saved, arguments)
        is_certain = only_adds_values(saved.typed, renewed) and not saved.params
        # The code of a sweep with other folders of options is imported only once the user has been told of it.
        if is_certain or not _has_same_options(saved, arguments):
            yield saved
            continue
        if probe is None:
            import_without_collecting("harness.commands.sweeps.probe")
            probe = Probe()
        if probe.extends(saved, [*renewed, *_list_resume_overrides(saved.directory)]):
            yield saved


def _read_sweeps(directories: Sequence[Path]) -> Iterator[SavedSweep]:
    for directory in directories:
        try:
            yield from filter(None, [SavedSweep.read(directory)])
        except NewerFormat:  # the user may mean this sweep
            raise
        except UserError:  # a damaged sweep must not block all later ones
            continue


def _is_repeated(saved: SavedSweep, arguments: Sequence[str]) -> bool:
    """Return whether the arguments have no overrides, or those of a sweep."""
    typed = _select_run_overrides(arguments)
    return typed in (set(), _select_run_overrides(saved.command.arguments), _select_run_overrides(saved.typed))


def _has_same_options(saved: SavedSweep, arguments: Sequence[str]) -> bool:
    """Return whether a command line names the same folders of options as a sweep, which may have moved with them."""
    then = folders(saved.command.arguments)[1:]  # the first is the built-in conf/
    now = folders(arguments)[1:]
    return then == now or list(map(saved.command.places.found, then)) == [Path(os.path.abspath(path)) for path in now]


def _has_other_variables(saved: SavedSweep) -> bool:
    """Return whether the environment variables in a sweep's overrides have other values than when it was saved."""
    arguments = saved.command.arguments
    uses_variables = "oc.env:" in " ".join(_select_run_overrides(arguments))
    identities = identify_sweep(arguments), identify_sweep(arguments, keeps_secrets=True)
    return uses_variables and saved.content.get("command") not in identities


def _replace_overrides(arguments: Sequence[str], others: Sequence[str]) -> list[str]:
    """Return a command line whose overrides of the runs' settings are those of another."""
    return [*(argument for argument in arguments if not decides_runs(argument)), *filter(decides_runs, others)]


def _list_resume_overrides(directory: Path) -> list[str]:
    return [f"hydra.sweep.dir={QuotedString(str(directory), Quote.single).with_quotes()}", RESUMES]


def _identify_command(arguments: Sequence[str]) -> Command:
    """Return the `Command` by which a restart finds its sweep. With another sweeper, it lists no launcher's jobs."""
    jobs = jobs_of(os.environ) if _has_our_sweeper(arguments) else []
    runs_dir = _find_runs_dir(arguments) if jobs else Path()
    places = _read_last_value(arguments, "hydra.sweep.dir"), os.getcwd()
    with_secrets = [identify_sweep(arguments, keeps_secrets=True), *places]
    return Command(runs_dir, [identify_sweep(arguments), *places], jobs, with_secrets)


def _has_our_sweeper(arguments: Sequence[str]) -> bool:
    return _read_last_value(arguments, "hydra/sweeper") in ("", "twinclock")


def _read_last_value(arguments: Sequence[str], key: str) -> str:
    values = [word.partition("=")[2].strip("'\"") for word in arguments if word.startswith(f"{key}=")]
    return values[-1] if values else ""


def _find_runs_dir(arguments: Sequence[str]) -> Path:
    config = OmegaConf.load(CONF / "config.yaml")
    config.runs_dir = _read_last_value(arguments, "runs_dir") or config.runs_dir
    return Path(config.runs_dir)


def _list_sweep_folders(arguments: Sequence[str]) -> list[Path]:
    """Return the folders of all sweeps, the newest first. The folders are named by their start times."""
    return sorted((_find_runs_dir(arguments) / "sweeps").glob("*"), reverse=True)


def saved_arguments(directory: Path, file: str = FILE) -> list[str] | None:
    """Return the arguments that started a sweep, or a run with checkpoints; None if the file has none."""
    command = SavedCommand.read(directory, file)
    return None if command is None else list(command.arguments)


def _select_run_overrides(arguments: Sequence[str]) -> set[str]:
    """Return the overrides that decide the sweep's runs, without the overrides of its folder or its launcher."""
    return set(filter(decides_runs, select_last_overrides(arguments)))
