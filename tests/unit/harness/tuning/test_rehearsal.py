"""The rehearsal of a race's winner, on made-up responses."""

import pytest

from harness.tuning.learning_rate import SEEDS, BestRate
from harness.tuning.rehearsal import rehearse
from harness.tuning.trials import RATE, Result, driven

WINNER = BestRate(1.0, 4.0, Result(4.0), {})


def find_rate(respond, most_epochs=100.0):
    def run(trials):
        assert all(trial.seed != SEEDS[0] and trial.stop_epochs <= most_epochs for trial in trials)
        return [respond(dict(trial.settings)[RATE]) for trial in trials]

    return tuple(driven(rehearse(WINNER, most_epochs, follows_budget=False), run))


@pytest.mark.parametrize("failure", [Result(error="did not hold the target"), Result(left=0.2)])
@pytest.mark.parametrize("highest", [1.0, 0.5, 0.25])
def test_a_winner_that_fails_with_another_seed_is_halved(failure, highest):
    assert find_rate(lambda rate: failure if rate > highest else Result(6.0)) == (highest, 6.0)


def test_a_winner_stays_if_the_budget_is_too_short_or_no_rate_serves():
    assert find_rate(lambda rate: Result(left=0.1) if rate == 1 else Result(1.0), most_epochs=4.5) == (1.0, 4.0)
    assert find_rate(lambda rate: Result(error="nan")) == (1.0, 4.0)
