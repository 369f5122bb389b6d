"""Saves a W&B workspace with the report's figures and the runs of some folders, and uploads offline runs."""

import os
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from harness.commands.dashboard_runs import TrackedRun, find_baselines, restore_baselines, send_jobs
from harness.compare.ranking.references import own_id
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import Skipped, read_runs, with_readable_rows
from harness.compare.reading.settings import WORKERS
from harness.compare.text.sentences import counted
from harness.core.user_logs.logged import read_logged
from harness.environment.hidden import scrubbed
from harness.environment.whole_files import replace_text
from harness.errors import UserError, unwritable
from harness.records import speedup_curves
from harness.records.canonical import digest
from harness.records.manifest import LABEL
from harness.records.record import Record
from harness.records.time_scale import ID
from harness.records.tracking import WandB
from harness.records.tracking.wandb_comparison import write_comparison
from harness.records.tracking.wandb_content import POSITION, shorten_name
from harness.records.tracking.wandb_leet import link_runs
from harness.records.tracking.wandb_offline import folders as wandb_folders
from harness.records.tracking.wandb_offline import list_offline, read_name, unsent
from harness.records.tracking.wandb_revisions import Revision, revise
from harness.settings.folders import shown
from harness.settings.from_environment import with_tracking
from harness.terminal.commands import typed
lazy from harness.compare.reports.upload import TABLE, describe_comparison  # imports Plotly
lazy from harness.records.tracking import wandb_runs  # wandb takes a second to import
lazy from harness.records.tracking.wandb_runs import contained  # imports wandb
lazy from harness.records.tracking.wandb_workspace import (
    ShownBaseline,
    ShownReport,
    ShownRun,
    Workspace,
    build_workspace,
)

START_TIME = re.compile(r"\d{4}-\d\d-\d\d_\d\d-\d\d-\d\d-\d{6}")  # the default name of a sweep, which no other one has


def dashboard(paths: Sequence[str]) -> Iterator[str]:
    """Upload runs and their workspace if WANDB_MODE is online, else write it to a file; yield lines to print.

    Args:
        paths: folders of runs, as `twinclock compare` takes them.

    Raises:
        UserError: if none of the runs is on W&B, or W&B rejects the runs or the workspace.
    """
    runs, skipped = read_runs(paths)
    unfinished = _read_unfinished(skipped)
    if not runs and not unfinished:
        raise UserError(f"{skipped[0].directory}: {skipped[0].reason}")
    projects = _group_by_project(runs, unfinished)
    if not projects:
        raise UserError(f"no run in {shlex.join(paths)} is on W&B: a dashboard shows runs with tracking=wandb")
    is_online = WandB.of_run({}).mode == "online"
    for tracked in projects:
        yield from _note_unused_variables(tracked)
        if is_online:
            yield from _upload(tracked, paths)
        else:
            file = _save_workspace(tracked, paths)
            yield f"dashboard   {shown(file)}, a W&B workspace of {counted(len(tracked), 'run')}"
            yield from _offer_commands(tracked, paths)


def has_tracked_runs(paths: Sequence[str]) -> bool:
    """Return whether some folders have a finished run that is on W&B."""
    return bool(_group_by_project(read_runs(paths)[0], []))


def end_with_workspace(folder: Path) -> Iterator[str]:
    """Save the workspace of a sweep or a tuning, if its runs are on W&B; yield lines to print. An error is a note."""
    paths = [shown(folder)]
    try:
        runs, skipped = read_runs(paths)
        for tracked in _group_by_project(runs, _read_unfinished(skipped)):
            yield from _upload_or_keep(tracked, paths)
    except Exception as error:  # the runs are complete, and nothing in W&B's libraries may fail the command
        yield scrubbed(f"note: there is no workspace for W&B: {error}")


def update_runs(folders: Iterable[Path]) -> Iterator[str]:
    """Give W&B what the files of ended runs hold now, if they are tracked there; yield lines to print."""
    try:
        revisions = []
        for record in map(Record, folders):
            if settings := _find_settings(record.directory, record.manifest()):
                revisions.append(Revision.from_record(settings, record))
        yield from (f"W&B: {line}" for line in revise(revisions))
    except UserError as error:
        yield scrubbed(f"note: W&B does not have the new summaries: {error}")


def _find_settings(directory: Path, manifest: Mapping[str, Any]) -> WandB | None:
    """Return the settings with which the run in a folder is on W&B; None if it is not.

    The recorded `tracking.directory` may be relative to another working directory, or may have moved with the run.
    """
    settings = WandB.read_recorded(with_tracking(manifest["config"]))
    if settings is None:
        return None
    above = (replace(settings, directory=str(parent)) for parent in directory.absolute().parents)
    run_id = settings.run_id(manifest["id"])
    return next((candidate for candidate in (settings, *above) if wandb_folders(candidate, run_id)), settings)


def _read_unfinished(skipped: Sequence[Skipped]) -> list[ComparedRun]:
    """Return the runs that `read_runs` has skipped because they have failed or were interrupted."""
    runs = []
    for record in (Record(folder.directory) for folder in skipped):
        with suppress(UserError):
            if "id" in record.manifest():  # a refused job has only its settings
                runs.append(ComparedRun.from_record(record))
    return runs


def _group_by_project(runs: Sequence[ComparedRun], unfinished: Sequence[ComparedRun]) -> list[list[TrackedRun]]:
    """Return the runs that are on W&B, grouped by their project, since a workspace belongs to one."""
    projects: dict[tuple[str | None, str], list[TrackedRun]] = {}
    for number, run in enumerate([*runs, *unfinished]):
        if settings := _find_settings(run.directory, run.manifest):
            tracked = TrackedRun(run, settings, is_compared=number < len(runs))
            upload = settings.direct_upload()
            projects.setdefault((upload.entity, upload.project), []).append(tracked)
    return list(projects.values())


def _note_unused_variables(tracked: Sequence[TrackedRun]) -> Iterator[str]:
    settings = tracked[0].settings.direct_upload()
    for variable, name in (("WANDB_ENTITY", settings.entity), ("WANDB_PROJECT", settings.project)):
        requested = os.environ.get(variable)
        if requested and requested != name:
            yield f"note: {variable}={requested} does not apply to {counted(len(tracked), 'run')} that named {name}"


def _list_unsent_folders(tracked: Sequence[TrackedRun]) -> list[Path]:
    return list(dict.fromkeys(folder for job in tracked for folder in unsent(job.settings, job.id)))


def _upload_or_keep(tracked: Sequence[TrackedRun], paths: Sequence[str]) -> Iterator[str]:
    """Upload the workspace if the server has all its runs. Else, or if that fails, write it to a file."""
    if tracked[0].settings.mode == "online" and not _list_unsent_folders(tracked):
        try:
            yield from _upload(tracked, paths)
            return
        except UserError as error:
            yield scrubbed(f"note: {error}")
    _save_workspace(tracked, paths)
    yield from _offer_commands(tracked, paths)


def _upload(tracked: Sequence[TrackedRun], paths: Sequence[str]) -> Iterator[str]:
    """Upload the runs, their baselines, the report and the workspace; yield lines to print."""
    settings = replace(tracked[0].settings.direct_upload(), mode="online")
    with wandb_runs.uploading(settings, "the dashboard"):
        destination = wandb_runs.open_destination(settings, is_default=not any(job.is_redirected for job in tracked))
        place = f"{destination.entity}/{destination.project}"
        deleted = send_jobs(tracked, destination)
        remaining = [job for job in tracked if job.id not in deleted]
        if not remaining:
            fix = "undelete them on the project's overview page"
            raise UserError(f"all runs of {shlex.join(paths)} were deleted in {place}, which refuses their ids: {fix}")
        report = _write_report(remaining)
        other_runs = restore_baselines(remaining, destination)
        if report:
            other_runs[report.id] = list_offline(remaining[0].settings, report.id)
        server_ids = destination.send_or_replace(other_runs)  # a run that was deleted on W&B gets a new id there
        if report:
            report = replace(report, id=server_ids.pop(report.id))
        url = _make_workspace(remaining, paths, destination.entity, report, server_ids).save().url
    for job in tracked:
        if job.id in deleted:
            yield f"note: {job.run.name} ({job.id}) was deleted on W&B, so the dashboard leaves it out"
    for baseline_id, new_id in server_ids.items():
        if new_id != baseline_id:
            yield f"note: the baseline {baseline_id} was deleted on W&B, so it has the id {new_id} there"
    if destination.num_sent:
        yield f"uploaded    {counted(destination.num_sent, 'offline run')} to {place}"
    yield f"dashboard   {url}"


def _save_workspace(tracked: Sequence[TrackedRun], paths: Sequence[str]) -> Path:
    """Write the workspace to a file instead of uploading it, and return that file."""
    settings = tracked[0].settings.direct_upload()
    workspace = _make_workspace(tracked, paths, settings.entity or "", _write_report(tracked), {})
    file = Path(settings.directory, "wandb", f"dashboard-{digest(sorted(job.id for job in tracked))}.json")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        # the same content that `workspace.save()` sends
        replace_text(file, workspace._to_model().model_dump_json(by_alias=True, exclude_none=True, indent=2))
    except OSError as error:
        raise UserError(unwritable(file, error)) from error
    return file


def _offer_commands(tracked: Sequence[TrackedRun], paths: Sequence[str]) -> Iterator[str]:
    """Yield the commands that show offline runs in the terminal, and that upload them."""
    yield from _offer_leet(tracked, paths)
    yield f"to upload   WANDB_MODE=online {typed('dashboard')} {shlex.join(paths)}"


def _offer_leet(tracked: Sequence[TrackedRun], paths: Sequence[str]) -> Iterator[str]:
    """Yield the command that shows just these runs and their baselines in W&B's terminal viewer, if linking works."""
    jobs: dict[Path, str] = {}
    for job in tracked:
        jobs |= dict.fromkeys(wandb_folders(job.settings, job.id), job.run.name)
    baselines = {}
    for baseline_id, job in find_baselines(tracked).items():
        for folder in wandb_folders(job.settings, baseline_id):
            baselines[folder] = read_name(folder, baseline_id)
    if not jobs:
        return
    settings = tracked[0].settings
    name = digest([settings.entity, settings.project, *map(os.path.realpath, paths)])[:8]
    view = Path(settings.directory, "wandb", f"view-{name}")  # its links lie too deep for `wandb sync` to upload them
    with suppress(OSError):
        link_runs(view, jobs, baselines)
        yield f"to view     wandb leet {shlex.quote(shown(view))}"


def _write_report(tracked: Sequence[TrackedRun]) -> ShownReport | None:
    """Write the report's figures and table as an offline run of W&B; None if no run can be compared."""
    try:
        import harness.records.tracking.wandb_workspace  # noqa: F401, PLC0415 - it fails here, before any work
    except ImportError as error:
        raise UserError(f"a dashboard needs wandb-workspaces ({error}): pip install 'wandb-workspaces<0.5'") from error
    runs, _ = with_readable_rows([job.run for job in tracked if job.is_compared])
    if not runs:
        return None
    comparison, parts = describe_comparison(runs)
    settings: list[str] = []
    linear: set[str] = set()
    for part in parts:
        settings += part.swept
        linear.update(setting for setting in part.swept if setting not in part.logarithmic)
    swept = []
    for setting in dict.fromkeys(settings):
        if setting == WORKERS or any(_has_number(run.config, setting) for run in runs):
            swept.append(setting)
    with contained("offline"):
        report_id, _ = write_comparison(tracked[0].settings, comparison)
    problems = [(part.problem, part.headlines, part.figure_keys) for part in parts]
    has_chosen_target = any(part.has_chosen_target for part in parts)
    return ShownReport(report_id, TABLE, problems, swept, set(swept) - linear, has_chosen_target)


def _has_number(config: Mapping[str, Any], setting: str) -> bool:
    """Return whether a config has a number under a dotted name."""
    value: Any = config
    for name in setting.split("."):
        value = value.get(name) if isinstance(value, Mapping) else None
    return isinstance(value, int | float)


def _has_outdated_curves(job: TrackedRun) -> bool:
    """Return whether a run has sent speedup curves against a baseline that its sweep has replaced since."""
    # `own_id` is the baseline that the run had when it ended, and the summary's `ID` is the one that it has now.
    return job.settings.mode == "online" and own_id(job.run) not in (job.run.summary.get(ID), job.run.id)


def _list_row_keys(job: TrackedRun, with_ratios: bool) -> set[str]:
    """Return the keys of the numbers in a run's rows on W&B, with or without its curves against the baseline."""
    keys: set[str] = set()
    with suppress(UserError):  # its history may be damaged
        for row in job.run.rows:
            values = read_logged(job.run.directory, row.get(POSITION)).values | row
            keys.update(key for key, value in values.items() if isinstance(value, int | float))
    baseline_id = job.run.summary.get(ID)
    if not baseline_id or baseline_id == job.run.id or LABEL not in job.run.manifest:
        return keys  # such a run has sent no curves against the baseline
    if with_ratios:
        keys |= {speedup_curves.SPEEDUP, speedup_curves.EFFICIENCY, speedup_curves.VALUE}
    return keys


def _list_whole_groups(tracked: Sequence[TrackedRun], paths: Sequence[str]) -> list[str]:
    """Return the groups on W&B of the sweeps that were named as a whole, and not by some of their jobs.

    A group whose name the user has chosen is left out, since it may have the runs of other sweeps too.
    """
    named_folders = {Path(path).resolve() for path in paths}
    groups = []
    for job in tracked:
        sweep = job.run.manifest.get("group") or ""
        is_unique = START_TIME.search(sweep) and not job.settings.group
        if is_unique and named_folders.intersection(job.run.directory.resolve().parents):
            groups.append(shorten_name(sweep))
    return list(dict.fromkeys(groups))


def _has_labelled_seeds(tracked: Sequence[TrackedRun]) -> bool:
    """Return whether several runs share a label on W&B, and each label marks just the seeds that the report averages.

    Runs of separate commands may differ in settings that the label leaves out.
    """
    runs = [job.run for job in tracked if job.is_compared]
    if not all(LABEL in job.run.manifest for job in tracked):
        return False
    labels = {run.manifest[LABEL] for run in runs}
    labelled_configs = {(run.manifest[LABEL], run.problem, run.algorithm, run.hardware) for run in runs}
    has_one_config_per_label = len(labelled_configs) == len(labels)
    has_shared_label = len(labels) < len(runs)
    return has_one_config_per_label and has_shared_label


def _make_workspace(
    tracked: Sequence[TrackedRun],
    paths: Sequence[str],
    entity: str,
    report: ShownReport | None,
    server_ids: Mapping[str, str],
) -> Workspace:
    """Return the W&B workspace of some runs. `server_ids` maps each uploaded baseline's id to its id on the server."""
    with_ratios = not any(map(_has_outdated_curves, tracked))  # if False, only the report shows speedup curves
    has_one_algorithm = len({job.run.option for job in tracked}) == 1  # `option` is its name, without its settings
    jobs_by_baseline = find_baselines(tracked, server_ids)
    shown_ids = {*jobs_by_baseline, *(job.id for job in tracked)}
    runs = []
    for job in tracked:
        run = job.run
        series = run.algorithm if has_one_algorithm else run.option
        row_keys = _list_row_keys(job, with_ratios and run.summary.get(ID) in shown_ids)
        runs.append(ShownRun(job.id, series, run.pair_id, run.kind != "real", dict(run.summary), row_keys))
    baselines = []
    for baseline_id, job in jobs_by_baseline.items():
        baselines.append(ShownBaseline(server_ids.get(baseline_id, baseline_id), job.run.kind != "real"))
    algorithms = ", ".join(dict.fromkeys(job.run.option for job in tracked))
    sweeps = {job.run.manifest.get("group") for job in tracked}
    common_sweep = sweeps.pop() if len(sweeps) == 1 else None
    title = f"{common_sweep or counted(len(runs), 'run')}: {algorithms}"
    project = tracked[0].settings.direct_upload().project
    groups = _list_whole_groups(tracked, paths)
    averages_seeds = _has_labelled_seeds(tracked)
    return build_workspace(runs, title, project, entity, report, baselines, groups, averages_seeds)
