"""Deletes the folder that Hydra has made for a run that never began. It imports nothing heavy."""

import shutil
from contextlib import suppress

from harness.runner.resume import lock
from harness.settings.invocation import Invocation


def delete_run_folder() -> None:
    """Delete the folder of a run that was refused or never began. Jobs of a sweep keep theirs."""
    invocation = Invocation.current()
    if not invocation.has_own_directory:
        return
    with suppress(OSError):  # keep a folder that has more than Hydra's settings
        if {path.name for path in invocation.directory.iterdir()} - {lock.FILE} == {".hydra"}:
            shutil.rmtree(invocation.directory)
            invocation.directory.parent.rmdir()
