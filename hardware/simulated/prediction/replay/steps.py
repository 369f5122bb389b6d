"""Replays the whole steps that an algorithm has declared equal, such as those between two exchanges of local SGD.

The first step is run, since optimizers create their state in it. The second is run and recorded, and then played for
all others. Its collectives are called again each time, so a step is slowed by whatever is in flight during it.
"""

from collections import Counter
from collections.abc import Callable, Hashable

from hardware.simulated.prediction.replay.dry_run import without_python_randomness
from hardware.simulated.prediction.replay.kernel_ends import end_before
from hardware.simulated.prediction.replay.player import Replayer
from hardware.simulated.prediction.replay.tape import Tape

_RECORDED = range(1, 3)  # the steps, counted from 0, that are recorded until one can be played


class ReplayedSteps:
    """The equal steps of one rank.

    Args:
        replays: whether steps are replayed. If not, all are run.
    """

    def __init__(self, player: Replayer, replays: bool) -> None:
        self._player = player
        self._replays = replays
        self.replayed = 0  # a number of steps
        self._tapes: dict[Hashable, Tape] = {}
        self._taken = Counter[Hashable]()

    def take(self, owner: Hashable, take: Callable[[], object]) -> None:
        """Play the step if it has been recorded; else run it."""
        end_before()
        if owner in self._tapes:
            self._player.play(self._tapes[owner])
            self.replayed += 1
        elif self._replays and self._taken[owner] in _RECORDED:
            self._record(owner, take)
        else:
            take()
            end_before()
        self._taken[owner] += 1

    def _record(self, owner: Hashable, take: Callable[[], object]) -> None:
        with self._player.device.recording(is_step=True) as recording, without_python_randomness(recording):
            take()
            end_before()
        if not (recording.spoiled or recording.tape.net_bytes):
            self._tapes[owner] = recording.tape
