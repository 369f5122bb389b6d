"""Keeps the weights of the last evaluation of a run that was stopped, or whose workers have crashed.

A run that has saved a checkpoint has that instead. Workers that evaluate send no snapshots, so they write their model
themselves at each evaluation (`harness/core/worker/observing/evaluating_observer.py`). Such weights are deleted at the
first checkpoint, and moved aside when the run is resumed, so that they never hide a later result.
"""

import shutil
import threading
from collections.abc import Callable
from pathlib import Path

from hardware.base import Execution
from harness.environment.whole_files import ASIDE, add_files
from harness.errors import WorkerFailed

LOCKED_S = 10.0  # the longest wait for the files if a rank that has not ended may hold a lock which they need


def keep_last_weights(execution: Execution, write_weights: Callable[[Path], None], home: Path) -> None:
    """Write the weights if a signal or a crash has ended the execution. Another Ctrl-C gives that up.

    Any other failure may mean that the model is wrong. An error in writing becomes a note on the execution's failure.
    """
    failure = execution.failure
    if not isinstance(failure, KeyboardInterrupt | WorkerFailed):
        return

    def write() -> None:
        try:
            add_files(home, write_weights)
        except Exception as error:
            failure.add_note(f"the weights could not be saved ({error})")

    if not execution.may_hold_locks:
        write()
        return
    thread = threading.Thread(target=write, name="saving", daemon=True)
    thread.start()
    thread.join(LOCKED_S)


def delete_unfinished_weights(home: Path) -> None:
    """Delete the files that a worker was writing when it was ended."""
    for path in home.glob(f"{ASIDE}*"):
        shutil.rmtree(path, ignore_errors=True)
