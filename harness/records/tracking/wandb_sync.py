"""Runs `wandb sync`, and watches it for runs that the server refuses.

W&B refuses the id of a deleted run, and `wandb sync` keeps trying it. If W&B refuses a run's rows or files, the command
marks the run as uploaded all the same. In both cases, only the command's log gives the reason.
"""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from harness.records.tracking import wandb_log

UPLOAD_TIMEOUT_S = 60.0  # the timeout for uploading one offline run
POLL_S = 0.2
AT_ONCE = 5  # the number of runs that are sent at a time. If that many are deleted ones, they block all others
DELETED = re.compile("previously created and deleted|Error 1062: Duplicate entry")  # older servers say the second
GIVEN_UP = re.compile("fatal error|failed to upload")  # W&B's service does not try these again
ERRORS = "errors.txt"
LOGS = "wandb/logs/debug-sync*.log"
# These variables describe this process and its own run, which may be a trial of `wandb agent`.
NOT_FOR_SYNC = ("WANDB_SERVICE", "WANDB_SILENT", "WANDB_RUN_ID", "WANDB_SWEEP_ID", "WANDB_SWEEP_PARAM_PATH")


def sync_folders(
    folders: Sequence[Path],
    timeout_s: float | None = None,
    options: Sequence[str] = (),
    show_count: Callable[[int], None] = lambda count: None,
) -> list[Path]:
    """Upload the offline runs that are not marked as uploaded. Return the folders of those deleted on the server.

    These get a marker too (`find_marker`), so that they do not block the user's own `wandb sync`.

    Args:
        timeout_s: the longest wait; None for `UPLOAD_TIMEOUT_S` for each run.
        options: further options of `wandb sync`.
        show_count: is called now and then with the number of folders that are done.

    Raises:
        RuntimeError: if another run was not uploaded in full. It then has no marker.
    """
    timeout_s = timeout_s or UPLOAD_TIMEOUT_S * len(folders)  # the command itself never gives up
    deadline_s = time.monotonic() + timeout_s

    def check_progress() -> None:
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"`wandb sync` had not ended after {timeout_s:g} s")
        show_count(len(folders) - len(_list_waiting(folders)))

    deleted = []
    try:
        while waiting := _list_waiting(folders):
            for folder in _sync_until_blocked(waiting, options, check_progress):
                find_marker(folder).write_text("deleted\n")
                deleted.append(folder)
    finally:
        show_count(len(folders) - len(_list_waiting(folders)))
    return deleted


def find_marker(folder: Path) -> Path:
    """Return the path of the file by which `wandb sync` marks the run in a folder as uploaded."""
    return _find_run_file(folder).with_suffix(".wandb.synced")


def count_rows(folder: Path) -> int:
    """Return the number of rows of the run in a folder."""
    records = wandb_log.read_records(_find_run_file(folder).read_bytes())
    return sum(wandb_log.HISTORY in wandb_log.field_numbers(record) for record in records)


def read_log(logs: Iterable[Path], pattern: re.Pattern[str]) -> dict[str, str]:
    """Return the first matching message of each run in the logs of W&B's service, by the name of the run's file.

    All parts of a run have one name. It is empty in the log of an online run.
    """
    messages: dict[str, str] = {}
    for log in logs:
        for line in filter(pattern.search, log.read_text(errors="replace").splitlines()):
            with suppress(ValueError, KeyError):  # the last line may be incomplete
                entry = json.loads(line)
                messages.setdefault(Path(entry.get("sync_path", "")).name, entry["msg"])
    return messages


def _find_run_file(folder: Path) -> Path:
    return min(folder.glob("run-*.wandb"))


def _list_waiting(folders: Sequence[Path]) -> list[Path]:
    return [folder for folder in folders if not find_marker(folder).exists()]


def _sync_until_blocked(
    folders: Sequence[Path], options: Sequence[str], check_progress: Callable[[], None]
) -> list[Path]:
    """Run the command until it ends or is stuck on deleted runs, and return the folders of the deleted runs."""
    with TemporaryDirectory(ignore_cleanup_errors=True) as name:
        scratch = Path(name)
        try:
            with _start_command(folders, options, scratch) as process:
                deleted = _wait_until_blocked(process, folders, scratch, check_progress)
        finally:  # a timeout or an interrupt must not leave a wrong marker either
            failures = _unmark_failed(folders, scratch)
        if failures or (_list_waiting(folders) and not deleted):  # the exit status is 0 after most errors
            reasons = [*failures, *_read_errors(scratch), "`wandb sync` has not uploaded all runs"]
            raise RuntimeError(reasons[0])
    return deleted


def _wait_until_blocked(
    process: subprocess.Popen, folders: Sequence[Path], scratch: Path, check_progress: Callable[[], None]
) -> list[Path]:
    """Poll the log until the command ends or sends only deleted runs, and return the deleted runs' folders."""
    while True:
        check_progress()
        with suppress(subprocess.TimeoutExpired):
            process.wait(POLL_S)
        refused_files = read_log(scratch.glob(LOGS), DELETED)
        waiting = _list_waiting(folders)
        deleted = [folder for folder in waiting if _find_run_file(folder).name in refused_files]
        is_blocked = len(refused_files) >= AT_ONCE or 0 < len(deleted) == len(waiting)
        if is_blocked or process.returncode is not None:
            return deleted


def _unmark_failed(folders: Sequence[Path], scratch: Path) -> list[str]:
    """Delete the markers of the runs for which the command has logged or printed an error, and return the errors."""
    errors = read_log(scratch.glob(LOGS), GIVEN_UP)
    for line in _read_errors(scratch):
        if match := re.search(r"ERROR \[[^]]*/([^]]+)]", line):  # ERROR [project/id] ...
            errors.setdefault(f"run-{match[1]}.wandb", line)
    failures = []
    for folder in folders:
        error = errors.get(_find_run_file(folder).name)
        if error and find_marker(folder).exists():
            find_marker(folder).unlink()
            failures.append(error)
    return failures


def _read_errors(scratch: Path) -> list[str]:
    return [line for line in (scratch / ERRORS).read_text(errors="replace").splitlines() if "ERROR" in line]


@contextmanager
def _start_command(folders: Sequence[Path], options: Sequence[str], scratch: Path) -> Iterator[subprocess.Popen]:
    """Yield the command's process, whose logs go to `scratch`. End it and its service after the block."""
    command = [sys.executable, "-P", "-m", "wandb", "sync", f"-n{AT_ONCE}", *options, *map(os.path.abspath, folders)]
    environment = {name: value for name, value in os.environ.items() if name not in NOT_FOR_SYNC}
    environment["WANDB_DIR"] = str(scratch)
    with (scratch / ERRORS).open("w") as errors:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=errors, stderr=errors)
        try:
            yield process
        finally:
            if process.poll() is None:
                with suppress(psutil.Error):
                    for service in psutil.Process(process.pid).children():
                        service.kill()
                process.kill()
                process.wait()
