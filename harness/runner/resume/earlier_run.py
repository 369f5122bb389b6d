"""Finds the run that a command continues, and reports what has changed since (docs/guides/checkpoints.md)."""

import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, is_dataclass
from itertools import islice
from pathlib import Path
from typing import Any, Literal, override

from omegaconf import DictConfig

from hardware.real.world.world import SRUN, SUBMITIT, find_world
from harness.core.checkpoints.folder import CheckpointFolder
from harness.data_files import reads
from harness.errors import TooManyFaults, UserError, require
from harness.libraries import LIBRARIES
from harness.records import users_code
from harness.records.canonical import differences, plain
from harness.records.changed_files import ChangedFile, FileChanges
from harness.records.class_defaults import TAGGED, list_option_overrides
from harness.records.jobs import AUTO, Command, jobs_of
from harness.records.masking import mask_settings
from harness.records.mentions import texts_in
from harness.records.places import MOST_FILES, Places, places_entry
from harness.records.record import Record, has_run
from harness.runner.resume.command import NAMING, describe_command, drop_resume, list_users_folders
from harness.runner.resume.stored_settings import has_setting, list_derived_settings
from harness.runner.resume.unused_folder import delete_run_folder
from harness.runner.setup import Setup
from harness.settings.build import setting_names
from harness.settings.defaults import Defaults
from harness.settings.folders import shown
from harness.settings.from_environment import FromEnvironment, Key, dotted, has_other_text, is_hidden, stands_for
from harness.settings.invocation import Invocation
from harness.state.weights import set_weights_aside
from harness.terminal.commands import typed


def identify_command(config: DictConfig, setup: Setup) -> Command:
    """Return what identifies a run's command, so that a restarted job of Slurm or torchrun finds the earlier folder.

    The command has no jobs if the run saves no checkpoints, or if its folder is the same at every start.

    Raises:
        UserError: for `resume=auto` without checkpoints.
    """
    invocation = setup.invocation
    has_checkpoints = setup.settings.checkpoint.is_on
    is_auto = config.get("resume") == AUTO
    rule = "needs checkpoints: set checkpoint.every_s, such as to 600"
    require(has_checkpoints or not is_auto, f"resume={AUTO}", rule, None)
    if not (has_checkpoints and (is_auto or jobs_of(os.environ)) and invocation.has_new_directory):
        return Command(Path(), None, [])
    return describe_command(config, invocation, setup.from_environment, invocation.choices["problem"])


def reenter_earlier_folder(command: Command) -> bool:
    """Switch the current run to the folder of the command's earlier start. Return whether there is such a folder."""
    earlier = command.earlier_folder()
    if earlier is None:
        return False
    if Invocation.current().hydra.job.chdir:
        os.chdir(earlier)
    delete_run_folder()
    Invocation.current().move_to(earlier)
    command.remember(earlier)
    return True


@dataclass(frozen=True)
class Earlier(Record):
    """The record of a run that may be resumed.

    Two kinds of settings may differ without changing the run: paths into a project that has moved, and values from the
    environment, which the record does not store. `manifest` returns both with their current values.

    Args:
        config: the present configuration, resolved.
    """

    setup: Setup
    config: Mapping[str, Any]

    @override
    def manifest(self) -> dict[str, Any]:
        return self._compare_environment()[0]

    def has_same_settings(self) -> bool:
        """Return whether the stored and current settings are equal, ignoring `tracking` and defaults that changed."""
        manifest, changed_keys = self._compare_environment()
        derived = list_derived_settings(self.setup, manifest)  # the keys whose differences do not count
        if self.setup.settings.checkpoint.resume_from is None:
            derived.append("checkpoint.resume_from")
        different = (key for key, _, _ in differences(manifest["config"], plain(self.config)) if key not in derived)
        # A field that was added since is no difference, but a new free-form argument is one.
        relevant = [key for key in different if has_setting(manifest["config"], key) or _is_argument(self.setup, key)]
        if self._is_same_command(manifest):  # then only an edit of the user's files is a difference
            adapted = [*self.setup.suited, *manifest.get("suited", ())]
            defaults = Defaults(DictConfig({}), self.setup.invocation)
            relevant = [key for key in relevant if defaults.has_users_value(key) and key not in adapted]
        secrets = [dotted(setting.key) for setting in self.setup.from_environment if _is_secret(setting)]
        return set(changed_keys) <= set(secrets) and all(key.startswith("tracking") for key in relevant)

    def _is_same_command(self, manifest: Mapping[str, Any]) -> bool:
        """Return whether the run has the same arguments and options as the stored one."""
        options = {f"{group}={self.setup.choices[group]}" for group in TAGGED}
        stored = {*list_option_overrides(manifest), *manifest.get("arguments", ())}
        return "arguments" in manifest and stored == options.union(drop_resume(self.setup.invocation.arguments))

    def notes(self) -> list[str]:
        """Return one line for each change to the environment or the code since the run last started."""
        manifest, changed_keys = self._compare_environment()
        notes = [f"{key} is hidden in the record, and has another value than before" for key in changed_keys]
        if files := users_code.changed_files(manifest.get("code", {})):
            notes.append(f"your code has changed since the run last started: {', '.join(map(shown, files))}")
        return notes

    def list_changed_files(self) -> list[ChangedFile]:
        """Return the files other than code that have changed since the run last started."""
        changed = FileChanges(Path(self.setup.settings.runs_dir)).find(self.directory, super().manifest())
        return [file for file in changed if file.path.suffix != ".py"]

    def _compare_environment(self) -> tuple[dict[str, Any], list[str]]:
        """Return the result of `manifest`, and the keys of the settings whose values from the environment changed."""
        manifest = super().manifest()
        changed_keys = list[str]()
        from_environment = {dotted(setting.key): setting for setting in self.setup.from_environment}

        def update_stored(then: Any, now: Any, key: Key) -> Any:
            """Return the stored value `then`, with the present values of hidden settings and of moved paths."""
            setting = from_environment.get(dotted(key))
            if setting and has_other_text(then, setting.recorded):
                return then
            if setting and (is_hidden(setting.recorded) or then == setting.recorded):
                if then not in (setting.recorded, now) and not stands_for(then, now):
                    changed_keys.append(dotted(key))
                return now
            if isinstance(then, dict) and isinstance(now, dict):
                return {name: update_stored(value, now.get(name), (*key, name)) for name, value in then.items()}
            if isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
                return [update_stored(*pair, (*key, index)) for index, pair in enumerate(zip(then, now, strict=True))]
            are_paths = all(isinstance(path, str) and os.path.isabs(path) for path in (then, now))
            has_moved = are_paths and then != now and Places.of(self.directory, manifest).found(then) == Path(now)
            return now if has_moved or stands_for(then, now) else then

        return manifest | {"config": update_stored(manifest.get("config", {}), plain(self.config), ())}, changed_keys


def _is_secret(setting: FromEnvironment) -> bool:
    """Return whether a setting takes nothing but secrets from the environment."""
    key = ".".join(name for name in setting.key if isinstance(name, str))  # the items of a list have the list's key
    return is_hidden(setting.recorded) and not is_hidden(mask_settings(setting.recorded, key))


def choose_action(earlier: Earlier, is_asked: bool, is_restart: bool) -> Literal["start", "resume", "done"]:
    """Return whether a command starts, resumes or skips the run in its folder. A restarted sweep job clears it.

    Args:
        is_asked: whether `resume=` names the folder.
        is_restart: whether the command should continue whichever run is in the folder.
    """
    setup = earlier.setup
    directory = earlier.directory
    is_job = setup.invocation.is_job
    has_checkpoints = setup.settings.checkpoint.is_on
    in_resumed_sweep = is_job and bool(setup.invocation.hydra.sweeper.get("resume"))
    # Case 1: the folder has no record of a run that has begun.
    if not has_run(directory):
        if is_asked or (has_checkpoints and CheckpointFolder(directory).latest()):
            return "resume"  # resuming then reports what is wrong with the record
        with suppress(UserError):  # a manifest is left if the run was refused, or killed at once
            if (has_checkpoints or is_job) and "config" in Record(directory).manifest():
                (directory / "manifest.json").unlink()
        return "start"
    status = earlier.summary()["run/status"]
    is_same = earlier.has_same_settings()
    has_ended = status in ("finished", "diverged")
    # Case 2: a sweep repeats its job.
    if is_job and (is_same or in_resumed_sweep):
        if status == "finished" and (is_same or has_checkpoints):  # the job may have been resumed alone, with changes
            return "done"
        if not has_ended and CheckpointFolder(directory).latest():
            return "resume"
        CheckpointFolder(directory).delete()
        set_weights_aside(directory)
        earlier.clear()
        return "start"
    # Case 3: any other command finds a run in its folder.
    continues = is_asked or is_restart
    if not continues and not (has_checkpoints and is_same):
        return "start"  # `Record.start` then refuses to overwrite the run
    is_repeated = not is_asked or bool(jobs_of(os.environ))  # the user or a launcher may only have repeated a command
    is_done = has_ended and is_same and is_repeated
    return "done" if is_done else "resume"


def describe_resumable(setup: Setup, config: Mapping[str, Any], directory: Path, earlier: Any = None) -> dict[str, Any]:
    """Return the manifest entries that `resume=` needs.

    Args:
        config: the configuration as it is recorded.
        earlier: the hashes of the user's code that the manifest has so far.
    """
    opened = (entry.partition(":")[2] for entry in reads.first_stamps())  # each entry is "kind:name"
    users_files = islice((path for path in opened if not path.startswith(LIBRARIES)), MOST_FILES)
    settings = texts_in({key: config.get(key) for key in ("problem", "algorithm", "weights")})
    places = places_entry(directory, list_users_folders(setup.invocation), settings, users_files)
    entries = {"arguments": drop_resume(setup.invocation.arguments), "code": users_code.hashes(earlier)} | places
    if setup.taken_from is not None:
        entries["taken_target"] = {"metric": setup.settings.target.metric, "learning": vars(setup.taken_from)}
    return entries


def explain_resuming(setup: Setup, directory: Path, failure: BaseException | None = None) -> str:
    """Return a sentence with the command that continues a run after this failure; "" if it has no checkpoint."""
    if not setup.settings.checkpoint.is_on or (latest := CheckpointFolder(directory).latest()) is None:
        return ""
    command = typed("run")
    epoch = latest.samples / setup.problem.num_samples
    words = [f"resume={shown(directory)}"]
    world = find_world(os.environ) if setup.hardware.joins_world else None
    if world is not None:
        num_hosts = Record(directory).manifest().get("num_hosts")
        script = "run.py" if command.endswith("run.py") else f"--no-python {command}"
        if world.launcher == SUBMITIT:
            words = ["-m", f"resume={shown(Path(setup.invocation.sweep.directory))}"]
        elif world.launcher == SRUN:
            command = f"srun -n {world.size} -N {num_hosts} {command}"
        else:
            command = f"torchrun ... {script}" if num_hosts == 1 else f"torchrun --nnodes {num_hosts} ... {script}"
    if isinstance(failure, TooManyFaults):  # the same faults come again, and would end the run at the same time
        faults = setup.settings.faults
        words.append(f"faults.max_restarts={max(10 * faults.max_restarts, len(faults.times_s), 10)}")
    return f"to continue from epoch {epoch:.3g}: {command} {shlex.join(words)}"


def _is_argument(setup: Setup, key: str) -> bool:
    """Return whether a setting is a free-form argument, such as a model's, and not a field of a component."""
    group, *path = key.split(".")
    holder = getattr(setup, group) if group in NAMING else None
    if holder is None:
        return False
    for name in path:
        names = setting_names(type(holder)) if is_dataclass(holder) else {}
        if name not in names:
            return name != "_target_"
        holder = getattr(holder, names[name])
    return False
