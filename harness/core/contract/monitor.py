"""The runner's side of a run in progress: it takes snapshots as they come, and evaluates them in pauses."""

from collections.abc import Callable
from pathlib import Path

from harness.core.contract.place import Observation


class Monitor:
    """A progress callback that also takes snapshots. This base class leaves them all in `Execution.observations`.

    Hardware that only calls it with the samples processed works too: its snapshots are evaluated after the run.

    Attributes:
        folder: where large snapshots wait for their evaluation; None for the system's temporary folder.
    """

    def __init__(self, progress: Callable[[int], None], folder: Path | None = None) -> None:
        self._progress, self.folder = progress, folder

    @property
    def probes_from(self) -> float:
        """The fewest samples at which another probe is needed; infinite once the target is met. It never falls."""
        return 0.0

    @staticmethod
    def of(progress: Callable[[int], None]) -> "Monitor":
        """Return the monitor that `Hardware.execute` was given, or one around its plain callback."""
        return progress if isinstance(progress, Monitor) else Monitor(progress)

    def __call__(self, samples: int) -> None:
        """Report the global samples processed so far."""
        self._progress(samples)

    def began(self, host_s: float) -> None:
        """Report the `time.perf_counter()` at which a wall clock has started."""

    def keep(self, observation: Observation) -> Observation:
        """Take a snapshot, in any thread, and return what belongs in `Execution.observations`."""
        return observation

    def is_due(self) -> bool:
        """Return whether it is time for a pause, if the hardware has snapshots that it has not handed over yet."""
        return False

    def wants_pause(self) -> bool:
        """Return whether the hardware should stop its workers and its clock, and call `evaluate`."""
        return False

    def evaluate(self) -> None:
        """Evaluate the snapshots that are complete, in the thread that called `Hardware.execute`."""

    def write_rows(self) -> None:
        """Evaluate as `evaluate` does, but at the call of a simulated rank, while no other rank runs."""

    def cancel_evaluation(self) -> None:
        """Make `evaluate` return soon, from any thread. What it has not evaluated waits for a later call."""

    def give_up_pauses(self, reason: str) -> None:
        """Evaluate the remaining snapshots after the run, and tell the user why."""
