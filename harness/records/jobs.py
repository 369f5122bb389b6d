"""Remembers the folder that a command used in a launcher's job, so that it continues there after a restart.

`<runs_dir>/jobs/<hash of job and command>.json` lists the folders. This module imports nothing heavy.

Two commands are the same if they have the same overrides in any order, the same values from the environment, and the
same working directory and `--config-dir` as seen from `runs_dir`. Objects that are given to `twinclock.run` count by
their content, so a script must seed torch before it builds its model. torchrun's job is known by its first host: where
that may be replaced, a command needs `resume=auto`.
"""

import json
import math
import os
import platform
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from harness.errors import UserError, unwritable
from harness.records.canonical import digest

AUTO = "auto"  # the value of `resume=` that continues the command's run, or starts one if there is none


@dataclass(frozen=True)
class LauncherJob:
    """A job of a launcher, such as Slurm or torchrun, that may restart and repeat its command.

    Args:
        name: an identifier that stays the same when the job restarts.
        restarts: how often the job has restarted; infinite if any second start under this name is a restart.
        is_script: whether the job is a script, which may run the same command several times to get several runs.
    """

    name: str
    restarts: float = math.inf
    is_script: bool = False


def jobs_of(environment: Mapping[str, str]) -> list[LauncherJob]:
    """Return the jobs that a process belongs to, the innermost first."""
    jobs = []
    under_torchrun = "TORCHELASTIC_RESTART_COUNT" in environment
    if under_torchrun:
        # torchrun's run id is "none" by default. Its log folder is new each time the user starts torchrun, and stays
        # the same across restarts, so it identifies the job. The error file lies in <log folder>/attempt_<number>/.
        log_folder, has_log_folder, _ = environment.get("TORCHELASTIC_ERROR_FILE", "").rpartition("/attempt_")
        name = f"torchrun {environment.get('TORCHELASTIC_RUN_ID')}"
        count = environment["TORCHELASTIC_RESTART_COUNT"]
        jobs.append(
            LauncherJob(f"{name} {platform.node()} {log_folder}")
            if has_log_folder
            else LauncherJob(name, restarts=int(count))
        )
    if task := environment.get("SKYPILOT_TASK_ID"):
        jobs.append(LauncherJob(f"SkyPilot {task}"))
    elif number := environment.get("SLURM_JOB_ID"):
        # Each Slurm task may be a run of its own, but the tasks that start torchrun form one run.
        task = "0" if under_torchrun else environment.get("SLURM_PROCID", "0")
        name = f"Slurm {environment.get('SLURM_CLUSTER_NAME')} {number} {task}"
        jobs.append(LauncherJob(name, int(environment.get("SLURM_RESTART_COUNT") or 0), is_script=True))
    return jobs


@dataclass(frozen=True)
class Command:
    """A command line, together with the launchers' jobs that may repeat it."""

    runs_dir: Path
    identity: Any  # everything that distinguishes this command from others, in plain types
    jobs: Sequence[LauncherJob]
    earlier_identity: Any = field(default=None, repr=False)  # the identity with secrets, which stored jobs may have

    @property
    def is_repeated(self) -> bool:
        """Whether a launcher says that it has restarted the job."""
        return any(0 < job.restarts < math.inf for job in self.jobs)

    def earlier_folder(self) -> Path | None:
        """Return the folder that the command had before the restart, or None."""
        for job in self.jobs:
            for name, restarts_at_last_use in self._read_folders(job).items():
                is_from_before_restart = restarts_at_last_use < job.restarts
                if is_from_before_restart and (folder := Path(os.path.abspath(self.runs_dir / name))).is_dir():
                    return folder
        return None

    def remember(self, folder: Path) -> None:
        """Record that the command uses this folder.

        Raises:
            UserError: if the file in `jobs/` cannot be written.
        """
        name = os.path.relpath(folder, self.runs_dir)
        for job in self.jobs:
            folders = self._read_folders(job) if job.is_script else {}  # in a script, a command may have several runs
            folders[name] = int(job.restarts) if math.isfinite(job.restarts) else 0  # any later start exceeds this 0
            path = self._path(job, self.identity)
            try:
                path.parent.mkdir(parents=True, exist_ok=True)
                aside = path.with_suffix(f".{os.getpid()}")
                aside.write_text(json.dumps(folders) + "\n", "utf-8")
                aside.replace(path)
            except OSError as error:
                raise UserError(unwritable(path, error)) from error

    def _read_folders(self, job: LauncherJob) -> dict[str, int]:
        """Return the command's folders, oldest first, each with the job's restart count at its last use."""
        path = self._path(job, self.identity)
        try:
            text = (path if path.exists() else self._path(job, self.earlier_identity)).read_text("utf-8")
            return {name: int(count) for name, count in json.loads(text).items()}
        except OSError, AttributeError, TypeError, ValueError:
            return {}

    def _path(self, job: LauncherJob, identity: Any) -> Path:
        return self.runs_dir / "jobs" / f"{digest([job.name, identity])}.json"
