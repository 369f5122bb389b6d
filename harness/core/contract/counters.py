"""The part of `Place` that counts for all ranks of a run."""

from abc import ABC, abstractmethod

from harness.errors import UserError

COUNTERS = (
    "dealt",  # the samples that have been handed out
    "samples",  # the samples that have been processed
    "updates",  # the updates that have been applied
    "advanced",  # the samples that only advance the progress bar
    "paused",  # the workers that have stopped for an evaluation
    # The ranks agree on checkpoints and on the end by the next four; see `harness.core.worker.saving.state`.
    "cuts",
    "step",
    "stops",
    "ends",
    "paths",  # whether workers have used the same modules; see `harness.core.worker.observing.model_watch`
    "writes",  # the updates that torch has made to a shared model
    "absent",  # the workers that wait for their return; see `harness.core.worker.samples.presence`
    "compilations",  # the compilations of all real workers; see `harness.core.worker.untimed.compile_pauses`
    "compiling",  # the real workers that are compiling now
    "killed_ns",  # the host time at which a fault has killed a real worker
    "ready",  # the real ranks whose set-up has ended
    "setup_ns",  # the time that their set-up took
)


class PlaceCounters(ABC):
    """Atomic counters that all ranks of a run share."""

    @abstractmethod
    def add(self, counter: str, amount: int) -> int:
        """Atomically add to a counter of the run, and return its previous value.

        Args:
            counter: one of `COUNTERS`; if threads or simulated ranks share memory, also `pool.counter` of any pool.
        """

    @abstractmethod
    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        """Atomically add to the run's `samples` and `updates`, and return their previous values.

        Args:
            alone: whether this is the only rank that counts, so that no lock is needed.
        """

    def swap(self, counter: str, expected: int, desired: int) -> int:
        """Atomically set a counter if it has the expected value, and return its value afterwards.

        Raises:
            UserError: if the hardware has no compare-and-swap, and therefore no checkpoints.
        """
        raise UserError(f"{type(self).__name__} has no method `swap`, which checkpoints need: leave checkpoint.* unset")

    def peek_samples(self) -> int:
        """Return the samples that the run has counted. This takes no run time, and changes no order of events."""
        return self.add("samples", 0)
