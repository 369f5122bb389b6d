"""Deletes the folders that Hydra has made for a run that never began. It imports nothing heavy."""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from omegaconf import DictConfig, open_dict, read_write

from harness.runner.resume import lock
from harness.settings.invocation import Invocation, make_current, restored

_SETTINGS = ".hydra"  # the folder in which Hydra saves a run's settings


def note_new_folders_(config: DictConfig) -> None:
    """Note in a single run's configuration which folders Hydra is about to make, since only those may be deleted."""
    with restored():
        make_current(config)  # the folder's name may refer to the run's options
        innermost = Path(os.path.abspath(str(config.hydra.run.dir)), _SETTINGS)
    missing = [str(folder) for folder in (innermost, *innermost.parents) if not os.path.lexists(folder)]
    with read_write(config.hydra.runtime), open_dict(config.hydra.runtime):
        config.hydra.runtime.new_folders = missing


def delete_run_folder() -> None:
    """Delete the folders that the command has made for a run that never began. Jobs of a sweep keep theirs."""
    invocation = Invocation.current()
    if not invocation.has_own_directory:
        return
    directory = invocation.directory
    new_folders = list(map(Path, invocation.hydra.runtime.get("new_folders", ())))  # the innermost comes first
    with suppress(OSError):  # keep a folder that has more than Hydra's settings
        names = {path.name for path in directory.iterdir()} - {lock.FILE}
        if names != {_SETTINGS} or directory / _SETTINGS not in new_folders:
            return
        shutil.rmtree(directory / _SETTINGS)
        (directory / lock.FILE).unlink(missing_ok=True)
        for folder in new_folders[1:]:
            folder.rmdir()
