"""Runs `wandb sync`, and watches it for runs that were deleted on the server.

W&B refuses the id of a deleted run, and `wandb sync` keeps trying it. Only the command's log gives the reason.
"""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

UPLOAD_TIMEOUT_S = 60.0  # the timeout for uploading one offline run
POLL_S = 0.2
AT_ONCE = 5  # the number of runs that are sent at a time; as many deleted ones block all others
DELETED = re.compile("previously created and deleted|Error 1062: Duplicate entry")  # older servers say the second
ERRORS = "errors.txt"
# These variables describe this process and its own run, which may be a trial of `wandb agent`.
NOT_FOR_SYNC = ("WANDB_SERVICE", "WANDB_SILENT", "WANDB_RUN_ID", "WANDB_SWEEP_ID", "WANDB_SWEEP_PARAM_PATH")


def sync_folders(
    folders: Sequence[Path],
    timeout_s: float | None = None,
    options: Sequence[str] = (),
    show_count: Callable[[int], None] = lambda count: None,
) -> list[Path]:
    """Upload the offline runs that have no marker, and return the folders of those that were deleted on the server.

    These get a marker too, so that they do not block the user's own `wandb sync`.

    Args:
        timeout_s: the longest wait; None for `UPLOAD_TIMEOUT_S` for each run.
        options: further options of `wandb sync`.
        show_count: is called now and then with the number of folders that are done.

    Raises:
        RuntimeError: if another run was not uploaded.
    """
    timeout_s = timeout_s or UPLOAD_TIMEOUT_S * len(folders)  # the command itself never gives up
    deadline_s = time.monotonic() + timeout_s

    def check_progress() -> None:
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"`wandb sync` had not ended after {timeout_s:g} s")
        show_count(len(folders) - len(_list_waiting(folders)))

    deleted = []
    while waiting := _list_waiting(folders):
        for folder in _sync_until_blocked(waiting, options, check_progress):
            find_marker(folder).write_text("deleted\n")
            deleted.append(folder)
    show_count(len(folders))
    return deleted


def find_marker(folder: Path) -> Path:
    """Return the path of the file by which `wandb sync` marks the run in a folder as uploaded."""
    return _find_run_file(folder).with_suffix(".wandb.synced")


def _find_run_file(folder: Path) -> Path:
    return min(folder.glob("run-*.wandb"))


def _list_waiting(folders: Sequence[Path]) -> list[Path]:
    return [folder for folder in folders if not find_marker(folder).exists()]


def _sync_until_blocked(
    folders: Sequence[Path], options: Sequence[str], check_progress: Callable[[], None]
) -> list[Path]:
    """Run the command until it ends or only tries deleted runs, and return the folders of those."""
    with _start_command(folders, options) as (process, scratch):
        while True:
            check_progress()
            with suppress(subprocess.TimeoutExpired):
                process.wait(POLL_S)
            refused_files = _read_refused_files(scratch)
            waiting = _list_waiting(folders)
            deleted = [folder for folder in waiting if _find_run_file(folder).name in refused_files]
            is_blocked = len(refused_files) >= AT_ONCE or 0 < len(deleted) == len(waiting)
            if is_blocked or process.returncode is not None:
                break
        if waiting and not deleted:  # the exit status is 0 after most errors
            lines = (scratch / ERRORS).read_text(errors="replace").splitlines()
            errors = [line for line in lines if "ERROR" in line]
            raise RuntimeError(errors[0] if errors else "`wandb sync` has not uploaded all runs")
    return deleted


@contextmanager
def _start_command(folders: Sequence[Path], options: Sequence[str]) -> Iterator[tuple[subprocess.Popen, Path]]:
    """Yield the command's process and the folder of its logs. End it and its service after the block."""
    command = [sys.executable, "-P", "-m", "wandb", "sync", f"-n{AT_ONCE}", *options, *map(os.path.abspath, folders)]
    environment = {name: value for name, value in os.environ.items() if name not in NOT_FOR_SYNC}
    with TemporaryDirectory(ignore_cleanup_errors=True) as scratch, Path(scratch, ERRORS).open("w") as errors:
        environment["WANDB_DIR"] = scratch
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=errors, stderr=errors)
        try:
            yield process, Path(scratch)
        finally:
            if process.poll() is None:
                with suppress(psutil.Error):
                    for service in psutil.Process(process.pid).children():
                        service.kill()
                process.kill()
                process.wait()


def _read_refused_files(scratch: Path) -> set[str]:
    """Return the names of the files whose runs the server has called deleted. All parts of a run have one name."""
    names = set()
    for log in scratch.glob("wandb/logs/debug-sync*.log"):
        for line in filter(DELETED.search, log.read_text(errors="replace").splitlines()):
            with suppress(ValueError, KeyError):  # the last line may be incomplete
                names.add(Path(json.loads(line)["sync_path"]).name)
    return names
