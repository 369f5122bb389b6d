"""Writes a comparison as an offline run of Weights & Biases, whose one row has the figures and tables.

The run's id is a hash of its content. So the same comparison is written and uploaded only once, and a workspace can
name it before it is uploaded.
"""

from __future__ import annotations  # else a field's annotation would resolve its lazy import

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

lazy from plotly.graph_objects import Figure

from harness.errors import UserError, unwritable
from harness.records.canonical import digest, plain
from harness.records.manifest import find_working_git
from harness.records.tracking import wandb_log
from harness.records.tracking.wandb_content import shorten_name
from harness.records.tracking.wandb_offline import folders, name_folder
lazy from harness.core.user_logs import wandb_media  # imports wandb
lazy from harness.records.tracking import WandB

# `wandb leet` opens on the folder with the latest time in its name, and cannot draw a comparison's figures.
FOLDER_TIME = datetime(2000, 1, 1)


@dataclass(frozen=True)
class ComparisonRun:
    """The content of a run of job type `comparison`.

    Args:
        config: what was compared, such as the ids of the runs.
        summary: errors, intervals and other values that become columns in W&B's table of runs.
        figures: the figures, by their keys on W&B.
        tables: the rows of each table, by its key on W&B.
        notes: the conclusion.
        group: the sweep of the compared runs, if they have one.
    """

    name: str
    config: Mapping[str, Any]
    summary: Mapping[str, Any]
    figures: Mapping[str, Figure]
    tables: Mapping[str, Sequence[Mapping[str, Any]]] = field(default_factory=dict)
    notes: str | None = None
    group: str | None = None


def write_comparison(settings: WandB, comparison: ComparisonRun) -> tuple[str, Path]:
    """Write the offline run unless it exists, and return its id and its folder. Call this in `wandb_runs.contained`.

    Raises:
        UserError: if the folder cannot be written.
    """
    home = Path(settings.directory, "wandb").absolute()
    try:
        home.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(prefix=".", dir=home) as aside:
            draft = Path(aside, "run")
            run_id = _write_run(settings, comparison, draft)
            earlier = folders(settings, run_id)
            folder = earlier[0].absolute() if earlier else draft.rename(home / name_folder(FOLDER_TIME, run_id))
            return run_id, folder
    except OSError as error:
        raise UserError(unwritable(home, error)) from error


def _write_run(settings: WandB, comparison: ComparisonRun, folder: Path) -> str:
    """Write the files of the run into a new folder, and return the run's id."""
    (folder / "files").mkdir(parents=True)
    media = wandb_media.FolderRun(folder / "files")
    tables = {key: wandb_media.make_table(rows) for key, rows in comparison.tables.items()}
    with wandb_media.use_own_temporary_folder(str(folder)):
        media.log({**comparison.figures, **tables})
    summary = plain(comparison.summary) | media.values
    fields = {
        "entity": settings.entity,
        "project": settings.project,
        "name": shorten_name(comparison.name),
        "notes": comparison.notes,
        "group": comparison.group and shorten_name(comparison.group),
        "job_type": "comparison",
        "tags": [],
        "config": plain(comparison.config),
    }
    run_id = digest([fields, summary])
    now_s = int(time.time())
    records = [
        wandb_log.encode_run(fields | {"id": run_id}, now_s, resumes=False, git=find_working_git()),
        wandb_log.encode_files(media.files),
        wandb_log.encode_row(media.values | {"_runtime": 0, "_timestamp": now_s}, step=0),
        wandb_log.encode_summary(summary | {"_step": 0}),
        wandb_log.encode_exit(0, 0),
    ]
    content = wandb_log.HEADER + wandb_log.frame_records(records, len(wandb_log.HEADER))
    (folder / f"run-{run_id}.wandb").write_bytes(content)
    return run_id
