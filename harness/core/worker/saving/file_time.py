"""What the files of a checkpoint cost: real runs time the work, and simulated ones charge for the bytes."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from harness.core.contract.place import Place
from harness.environment.torch_private import _disable_current_modes


class FileTime:
    """Charges one rank for reading and writing checkpoints. A simulated rank's storage has the speed `bytes_per_s`."""

    def __init__(self, place: Place, bytes_per_s: float) -> None:
        self._place = place
        self._bytes_per_s = bytes_per_s

    @contextmanager
    def uncharged(self) -> Iterator[None]:
        """Run a block that is timed in a real run, but off the clock in a simulated one."""
        clock = self._place.clock
        with clock.paused() if clock.kind == "virtual" else nullcontext(), _disable_current_modes():
            yield

    def charge(self, size_bytes: int, seconds: float = 0.0) -> None:
        """Let these seconds pass and, in a simulated run, the time that this many bytes take."""
        transfer_s = size_bytes / self._bytes_per_s if self._place.clock.kind == "virtual" else 0.0
        self._place.spend(seconds + transfer_s, idle=True)
