"""Decides whether a run ends before its samples are spent."""

import math
from collections.abc import Callable

from harness.core.contract.place import Place
from harness.core.program.feedback import Feedback
from harness.core.program.program import Ending, Program


class Limits:
    """The limits of `Program.ending`, as one rank sees them. Nothing in this object changes during a run.

    Attributes:
        epochs: the epoch count after which no further step begins; it may be infinite.
        end_s: the time on this rank's clock after which no further step begins; it may be infinite.
    """

    def __init__(self, place: Place, program: Program, feedback: Feedback) -> None:
        self._place = place
        self._feedback = feedback
        self._ending = program.ending or Ending()
        self._start_s = program.attempt.spent.total_s
        self.epochs = self._ending.epochs
        self.end_s = self._ending.seconds - self._start_s

    def is_reached(self, count_epochs: Callable[[], float]) -> bool:
        """Return whether a limit ends the run now. The clock and `count_epochs` are read only if they have a limit."""
        if self._feedback.is_out_of_patience:
            return True
        ending = self._ending
        is_at_target = ending.at_target and self._place.probes_from == math.inf  # no further probe is needed
        is_late = ending.seconds < math.inf and self._start_s + self._place.clock.now() >= ending.seconds
        return is_at_target or is_late or (ending.epochs < math.inf and count_epochs() >= ending.epochs)
