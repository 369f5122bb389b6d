"""End the ranks of a script before this machine swaps, or Linux's out-of-memory killer acts."""

import mmap
import os
from contextlib import suppress
from pathlib import Path

from hardware.launcher.common.guard import children
from harness.environment.limits import free_bytes
from harness.errors import UserError

GIB = 2**30
RESERVE_BYTES = GIB  # left for other programs, or a quarter of what was free at the start if that is less
# Remedies for the error message: the first is for a simulated run, and the second for a real one.
PREDICT = "predict the script with --fake, where large tensors take no memory, or run fewer ranks"
PREDICT_SIMULATED = "predict the script with --fake on simulated hardware, such as sim_dgx, or run fewer ranks"


class MemoryGuard:
    """Watches the free memory of this machine, or of its container, while this process's children run.

    Args:
        remedy: what the error advises the user to do if the children outgrow that memory.
    """

    def __init__(self, remedy: str) -> None:
        self._remedy = remedy
        self._free_bytes = free_bytes()
        self._reserve_bytes = min(RESERVE_BYTES, self._free_bytes // 4)

    def look(self) -> None:
        """Compare the free memory with the reserve; call this several times a second.

        Raises:
            UserError: if the ranks would reach the reserve before the next check, at their current rate of growth.
        """
        previous_free_bytes = self._free_bytes
        self._free_bytes = free_bytes()
        growth_bytes = max(0, previous_free_bytes - self._free_bytes)  # as much may be taken again by the next check
        if self._free_bytes - growth_bytes >= self._reserve_bytes:
            return
        if (held_bytes := _count_held_bytes(os.getpid())) > self._reserve_bytes:  # otherwise ending them would not help
            raise UserError(
                f"the script outgrows this machine: its ranks hold {held_bytes / GIB:.3g} GiB, and only "
                f"{self._free_bytes / GIB:.2g} GiB are left: {self._remedy}"
            )


def _count_held_bytes(pid: int) -> int:
    """Return the resident memory of all processes below one, without the files that they have mapped."""
    total = 0
    for child in children(pid):
        with suppress(OSError):  # it has ended
            _, resident, shared, *_ = map(int, Path(f"/proc/{child}/statm").read_text().split())
            total += (resident - shared) * mmap.PAGESIZE
        total += _count_held_bytes(child)
    return total
