"""Finds runs on disk and reads them; nothing is written.

A folder with a `manifest.json` is a run. Other folders are searched for runs, at any depth, except for hidden ones and
two that every `runs_dir` has: `wandb`, and `baselines` unless the user names it. A tuning's folder `jobs` has no runs.
"""

import glob
import os
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from harness.compare.reading.naming import distinguished
from harness.compare.reading.roles import assign_roles
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.settings import VERSIONS, read_target
from harness.compare.reading.unsubmitted import count_unsubmitted
from harness.compare.reading.versions import number_versions
from harness.errors import UserError
from harness.records.canonical import digest
from harness.records.class_defaults import complete_settings
from harness.records.masking import mask_settings
from harness.records.metrics import AT_TARGET, retarget
from harness.records.record import Record
from harness.runner.found_rates import SEARCHED
from harness.settings.folders import SWEEP_FILE, TUNING_FILE
from harness.terminal.commands import typed

SEARCHED_IF_NAMED = ("baselines", "wandb")
COMPARED = ("finished", "diverged")  # statuses of complete runs


@dataclass(frozen=True)
class Skipped:
    """A folder that is not compared, with the reason in one sentence."""

    directory: Path
    reason: str


def read_runs(paths: Iterable[str | Path]) -> tuple[list[ComparedRun], list[Skipped]]:
    """Read the runs in folders of runs, sweeps and whole `runs_dir`s; each run once, in the order found.

    Args:
        paths: folders, or patterns such as "runs/sweeps/*/*hogwild*".
    """
    results: dict[Path, ComparedRun | Skipped] = {}
    for path in paths:
        for directory in _expand_pattern(path):
            folders = list(_find_run_folders(directory))
            for folder in folders:
                results[folder.resolve()] = read_run(folder)
            if not folders:
                results[directory.resolve()] = Skipped(directory, _explain_absence(directory))
    runs = [result for result in results.values() if isinstance(result, ComparedRun)]
    skipped = [result for result in results.values() if isinstance(result, Skipped)]
    runs = _drop_differing_targets(number_versions(complete_runs(runs)))
    return distinguished(assign_roles(runs)), skipped


def read_run(directory: Path) -> ComparedRun | Skipped:
    """Read the run in a folder, or return why it cannot be compared."""
    record = Record(directory)
    if count := count_unsubmitted(directory):
        command = f"{typed('run')} -m {shlex.quote(f'resume={directory}')}"
        return Skipped(directory, f"{count} of its jobs, which Slurm has not accepted; to submit the rest: {command}")
    if not (directory / "manifest.json").exists():
        return Skipped(directory, "has no manifest.json: its run never began")
    try:
        run = ComparedRun.from_record(record)
    except UserError as error:
        return Skipped(directory, str(error))
    reason = _explain_refusal(run)
    if reason:
        return Skipped(directory, reason)
    return normalize_run(run)


def normalize_run(run: ComparedRun) -> ComparedRun:
    """Return a run with all sections at the top of its configuration, no secrets, and any target that it has taken."""
    config = {**run.config.get("settings", {}), **run.config}  # a baseline nests its budget, target and so on
    for group in config.keys() & {"problem", "timed_as", "algorithm", "data", "hardware"}:
        config[group] = mask_settings(config[group], group)
    if run.target.level is not None and "target" in config and read_target(config).level is None:
        config["target"] = config["target"] | {"value": run.target.level}
        run = replace(run, has_searched_target=SEARCHED in run.manifest)
    return replace(run, manifest={**run.manifest, "config": config})


def _drop_differing_targets(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the runs without the targets that their searches have taken, if these differ for one version of a problem.

    Nobody has asked for these targets, so they must not split a table. The table then chooses one for all its runs.
    A target stays if another run has typed it, as the commands that follow a sweep do.
    """

    def identify_task(run: ComparedRun) -> str:
        versions = {key: number for key, number in run.manifest.get(VERSIONS, {}).items() if key.startswith("problem.")}
        return digest([run.config.get("problem"), versions, run.target.metric])

    typed = {(identify_task(run), run.target.level) for run in runs if not run.has_searched_target}
    free = [run.has_searched_target and (identify_task(run), run.target.level) not in typed for run in runs]
    levels_by_task: dict[str, set[float | None]] = {}
    for run, is_free in zip(runs, free, strict=True):
        if is_free or run.target.level is None:
            levels_by_task.setdefault(identify_task(run), set()).add(run.target.level)
    comparable = []
    for run, is_free in zip(runs, free, strict=True):
        differs = is_free and len(levels_by_task[identify_task(run)]) > 1
        comparable.append(_drop_target(run) if differs else run)
    return comparable


def _drop_target(run: ComparedRun) -> ComparedRun:
    config = {**run.config, "target": run.config["target"] | {"value": None}}
    summary = retarget(dict(run.summary), [], replace(run.target, value=None))
    summary = {key: value for key, value in summary.items() if key not in AT_TARGET}
    return replace(run, manifest={**run.manifest, "config": config}, summary=summary, has_searched_target=False)


def complete_runs(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return the same runs, each with the defaults of the settings that only the others have."""
    manifests = complete_settings([run.manifest for run in runs])
    return [run.changed(manifest=manifest) for run, manifest in zip(runs, manifests, strict=True)]


def with_readable_rows(runs: Sequence[ComparedRun]) -> tuple[list[ComparedRun], list[Skipped]]:
    """Read the rows of all runs, and leave out the runs whose rows are damaged."""
    whole: list[ComparedRun] = []
    broken: list[Skipped] = []
    for run in runs:
        try:
            run.evaluations  # noqa: B018 - reads the files, and caches the rows
            whole.append(run)
        except UserError as error:
            broken.append(Skipped(run.directory, str(error)))
    return whole, broken


def _expand_pattern(path: str | Path) -> list[Path]:
    if Path(path).exists() or not glob.has_magic(str(path)):
        return [Path(path)]
    matches = sorted(glob.glob(str(path), recursive=True), key=_split_numbers)
    return list(map(Path, matches or [str(path)]))


def _explain_absence(path: Path) -> str:
    if path.exists():
        return f"holds no run: name a folder that `{typed('run')}` has written"
    return "matches nothing" if glob.has_magic(str(path)) else "does not exist"


def _find_run_folders(directory: Path) -> Iterator[Path]:
    """Yield the folders of runs, including runs that never began, and of sweeps with unsubmitted jobs."""
    for folder, subfolders, files in os.walk(directory):
        if "manifest.json" in files or "summary.json" in files or ".hydra" in subfolders:
            subfolders.clear()
            yield Path(folder)
        elif SWEEP_FILE in files and count_unsubmitted(Path(folder)):
            yield Path(folder)
        if TUNING_FILE in files and "jobs" in subfolders:
            subfolders.remove("jobs")
        searched = [name for name in subfolders if not name.startswith(".") and name not in SEARCHED_IF_NAMED]
        subfolders[:] = sorted(searched, key=_split_numbers)


def _split_numbers(name: str) -> list[tuple[int, str]]:
    """Return a key that sorts job 10 after job 9."""
    key = []
    for part in re.split(r"(\d+)", name):
        key.append((int(part), "") if part.isdecimal() else (-1, part))
    return key


def _explain_refusal(run: ComparedRun) -> str:
    """Return why a run cannot be compared; "" if it can."""
    status = run.summary.get("run/status")
    error = run.summary.get("run/error", "")
    if status == "running":
        return "is still running, or was killed"
    if status in ("failed", "interrupted"):
        return f"{status}: {error}" if error else status
    foreign = f"was not written by `{typed('run')}`"
    if "id" not in run.manifest:
        return f"{foreign}: its manifest has no id"
    if status not in COMPARED or len(run.manifest["tags"]) < 3:
        return foreign
    return ""
