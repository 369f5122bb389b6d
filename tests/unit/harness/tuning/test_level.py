"""The rule that takes a target from sequential training, on made-up responses whose best rate is known."""

import math

import pytest

from harness.errors import UserError
from harness.target import Target
from harness.tuning.level import Learning, find_best_learning, read_halfway
from harness.tuning.trials import RATE, Result, driven

FALLING = Target(None)
RISING = Target(None, "eval/loss", mode="max")


def search(respond, target=FALLING):
    """Return what the search finds from a rate of 0.1, and the rate and the epochs of each trial."""
    rates = []

    def run(trials):
        new_rates = [dict(trial.settings)[RATE] for trial in trials]
        rates.extend(zip(new_rates, [trial.stop_epochs for trial in trials], strict=True))
        return [respond(rate) for rate in new_rates]

    return driven(find_best_learning("", target, 0.1, 10.0), run), rates


@pytest.mark.parametrize("best_rate", [0.125, 2.0, 512.0, 2**-6, 2**-20])
def test_the_best_rate_is_found_if_the_default_is_far_too_low_or_blows_up(best_rate):
    def respond(rate):
        if rate > 1.5 * best_rate:
            return Result(error="diverged")
        return Result(initial=2.0, halfway=2.0 * math.exp(-rate / best_rate))

    learning, trials = search(respond)
    assert learning.rate == pytest.approx(best_rate, rel=0.01)  # rates have three digits
    assert len(set(trials)) == len(trials)
    assert sum(epochs for _, epochs in trials) <= 6 * 10.0  # seven rates with the whole budget would cost more


def test_a_loss_that_is_flat_in_the_short_trials_gets_the_whole_budget():
    def respond(trial):
        gain = dict(trial.settings)[RATE] == 4.0 and trial.stop_epochs == 10.0
        return Result(initial=2.0, halfway=1.0 if gain else 2.0)

    learning = driven(find_best_learning("", FALLING, 0.1, 10.0), lambda trials: list(map(respond, trials)))
    assert (learning.rate, learning.epochs) == (4.0, 10.0)


def test_a_rising_metric_takes_the_highest_value_and_a_target_below_it():
    learning, _ = search(lambda rate: Result(initial=0.1, halfway=1.0 - 0.05 * abs(math.log2(rate))), RISING)
    assert (learning.rate, learning.format_override(RISING)) == (1.0, "target.value=0.91")


@pytest.mark.parametrize(
    ("initial", "halfway"), [(2.3, 0.3), (1000.0, 1.0), (0.4012, 0.4003), (5.0, 1e-13), (0.9, 0.0), (-3.0, -250.0)]
)
def test_the_target_stays_a_little_easier_than_the_best_value_when_it_is_rounded(initial, halfway):
    level = Learning(1.0, 10.0, initial, halfway).level
    assert halfway < level < halfway + (initial - halfway) / 8


def test_the_target_of_a_regression_lies_near_its_final_loss():
    assert Learning(1.0, 10.0, 1000.0, 1.0).level == 2.0


def test_one_lucky_evaluation_does_not_set_the_value():
    assert read_halfway([0, 1, 2, 3, 4], [9.0, 2.0, 0.5, 2.0, 2.0], rises=False) == 1.5


@pytest.mark.parametrize(
    ("result", "said"),
    [
        (Result(initial=1.0, halfway=1.0), "no learning rate from .* lowers train/loss on one worker"),
        (Result(error="the loss is nan"), "every trial of sequential training failed: the loss is nan"),
        (Result(error="no such batch", is_refused=True), "failed: no such batch"),
    ],
)
def test_a_model_that_learns_nothing_gets_no_target(result, said):
    with pytest.raises(UserError, match=said):
        search(lambda _: result)
