"""Makes sure that the winner of a race serves a whole run.

The fastest rate lies near the limit of stability. Its trial may have been lucky, and has ended soon after the target.
So the winner trains once more, with another seed and without an early end. If it fails, half its rate is tried.
"""

from typing import NamedTuple

from harness.tuning.learning_rate import DOUBLE, SEEDS, BestRate, point_of, rate_at
from harness.tuning.trials import RATE, Search, Trial

REHEARSAL = "rehearsal"  # the case of a trial that trains for all its `stop_epochs`, even after the target
LENGTH_FACTOR = 2.5  # a rehearsal takes this multiple of the epochs that its rate is expected to need
HALVINGS = 2  # the most times that the winner's rate is halved


class Rehearsed(NamedTuple):
    """A learning rate, and the most epochs that it has needed to reach the target."""

    rate: float
    epochs: float


def rehearse(winner: BestRate, most_epochs: float, follows_budget: bool) -> Search[Rehearsed]:
    """Return the winner's rate or the first lower one that reaches and holds the target; the winner's if none does.

    Args:
        follows_budget: whether the schedule needs all of `most_epochs`.
    """
    expected_epochs = winner.epochs
    for halvings in range(HALVINGS + 1):
        rate = rate_at(point_of(winner.rate) - halvings * DOUBLE)
        epochs = most_epochs if follows_budget else min(most_epochs, LENGTH_FACTOR * expected_epochs)
        (result,) = yield [Trial(REHEARSAL, ((RATE, rate),), SEEDS[1], epochs)]
        if result.reached:
            return Rehearsed(rate, max(result.epochs, winner.epochs))
        if epochs == most_epochs and not result.error:  # the budget is too short, which a lower rate makes worse
            break
        expected_epochs *= 1.5  # near the best rate, half of it needs less than twice the epochs
    return Rehearsed(winner.rate, winner.epochs)
