"""`twinclock.sweep`. The sweep has a process of its own, which starts its jobs as `twinclock run -m` does."""

import warnings
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.api.comparison import Comparison, compare
from harness.api.notebook import note_printed
from harness.api.running import Objects, in_own_process, make_arguments
from harness.commands.sweeps import journal
from harness.commands.sweeps.journal import EndedJob
from harness.errors import Diverged, TwinclockError, UserError, WorkerFailed
from harness.records.record import Record, has_run


@dataclass(frozen=True)
class _KeptFolder:
    """A sweep's folder as a path-like object. A comparison holds on to it, which keeps the temporary folder alive."""

    path: Path
    temporary: object

    def __fspath__(self) -> str:
        return str(self.path)


def sweep(
    *settings: str,
    model: Any = None,
    dataset: Any = None,
    loss: Callable | str | None = None,
    test_dataset: Any = None,
    collate_fn: Callable | None = None,
    config_dir: str | Path | None = None,
    quiet: bool = False,
    metrics: Mapping[str, Any] | None = None,
    test_collate_fn: Callable | None = None,
    algorithm: Any = None,
) -> Comparison:
    """Run every combination of the values, as `twinclock run -m` does, and return the comparison of the finished jobs.

    Args:
        settings: overrides, such as "seed=0,1,2". With "resume=last" or "resume=auto" they extend an earlier sweep.
        model, dataset, loss, test_dataset, collate_fn, test_collate_fn, config_dir, metrics: as for `twinclock.run`.
        quiet: whether to print nothing. Failed jobs then give a warning.
        algorithm: as for `twinclock.run`. A setting such as "algorithm=ddp,Mine" compares it with other options.

    Raises:
        UserError: for a setting or an object that cannot work.
        Diverged, WorkerFailed: if no job has finished, and the first one has failed in its training.
    """
    objects = Objects(model, dataset, loss, test_dataset, collate_fn, test_collate_fn, metrics)._asdict()
    arguments, temporary = make_arguments("twinclock.sweep", settings, objects, config_dir, algorithm)
    folder = Path(in_own_process("sweep", ["-m", *arguments], quiet)["folder"])
    jobs = sorted(journal.read(folder).values(), key=lambda job: job.number)
    failed = [job for job in jobs if job.status != "finished"]
    if failed and len(failed) == len(jobs):
        raise _find_error_class(folder / failed[0].folder)(f"no job has finished: {_describe_failure(failed[0])}")
    if failed and quiet:
        count = f"{len(failed)} of {len(jobs)} jobs in {folder} have failed, and the comparison lacks them"
        warnings.warn(f"{count}: {_describe_failure(failed[0])}", RuntimeWarning, stacklevel=2)
    comparison = compare(_KeptFolder(folder, temporary))
    if not quiet:
        note_printed(comparison)
    return comparison


def _describe_failure(job: EndedJob) -> str:
    name = f"job {job.number} ({job.label})" if job.label else f"job {job.number}"
    return f"in {name}, {job.result}"


def _find_error_class(folder: Path) -> type[TwinclockError]:
    """Return the class of a failed job's error. A job that was refused has not begun a run."""
    if not has_run(folder):
        return UserError
    return Diverged if Record(folder).summary()["run/status"] == "diverged" else WorkerFailed
