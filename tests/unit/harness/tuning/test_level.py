"""The rule that takes a target from sequential training, on made-up curves whose best rate is known."""

import math

import pytest

from harness.target import LOSS, Target
from harness.tuning.curves import is_over
from harness.tuning.level import TEST_LOSS, FirstRung, NothingLearns, TrialsCrash, choose_level, find_easiest_learning
from harness.tuning.trials import RATE, Result, Trial, driven

FALLING = Target(None)
RISING = Target(None, "eval/score", mode="max")


def draw(*values):
    return Result(curve=tuple((float(epochs), value) for epochs, value in enumerate(values)))


def search(respond, target=FALLING, cases=("",), metrics=None):
    """Return what the search finds from a rate of 0.1, with a budget of 10 epochs."""
    starts = [FirstRung(case, (), target, 0.1, 10.0, 0.01) for case in cases]

    def run(trials):
        return [respond(dict(trial.settings)[RATE], trial) for trial in trials]

    return driven(find_easiest_learning(starts, metrics or [target.metric]), run)


@pytest.mark.parametrize("best_rate", [0.25, 4.0, 256.0, 2**-6, 2**-20])
def test_the_best_rate_is_found_if_the_guess_is_far_too_low_or_blows_up(best_rate):
    lengths = []

    def respond(rate, trial):
        lengths.append(trial.stop_epochs)
        return Result(error="diverged") if rate > 1.5 * best_rate else draw(2.0, 2.0 * math.exp(-rate / best_rate))

    assert search(respond).rate == pytest.approx(best_rate, rel=0.01)  # rates have three digits
    assert sorted(lengths)[-2:] == [0.625, 5.0]  # only the winner trains for long


def test_a_loss_that_is_flat_in_the_short_trials_gets_half_of_the_budget():
    assert search(lambda rate, trial: draw(2.0, 1.0 if (rate, trial.stop_epochs) == (4, 5) else 2.0)).rate == 4.0


def test_a_rate_that_leads_early_and_diverges_later_is_halved():
    def respond(rate, trial):
        return Result(error="nan") if rate > (1 if trial.stop_epochs < 5 else 0.3) else draw(2.0, 2.0 - rate)

    assert search(respond).rate == 0.25


def test_a_rising_metric_takes_the_highest_value_and_a_target_below_it():
    learning = search(lambda rate, _: draw(0.1, 1.0 - 0.05 * abs(math.log2(rate))), RISING)
    assert (learning.rate, learning.list_overrides()) == (1.0, ["target.metric=eval/score", "target.value=0.89"])


@pytest.mark.parametrize(("initial", "best"), [(2.3, 0.3), (1e3, 1.0), (0.4012, 0.4003), (0.9, 0.0), (-3.0, -20.0)])
def test_the_target_stays_a_little_easier_than_the_best_value_when_it_is_rounded(initial, best):
    assert best < choose_level(initial, best) < best + (initial - best) / 4


def test_the_target_lies_neither_among_memorised_losses_nor_at_the_mean_of_unscaled_targets():
    assert choose_level(math.log(10), 1e-5) > 0.1
    assert choose_level(1000**2 + 100**2, 10**2) < 0.05 * 100**2  # targets of 1000 +- 100, with a noise of 10
    assert choose_level(1998**2, 66.0) < 100  # years of 1998 +- 11, whose mean gives 127


def test_the_target_of_a_regression_with_tiny_targets_is_not_met_by_its_first_steps():
    assert search(lambda rate, _: draw(0.05, 2e-4, 1e-6, 1e-6)).level < 2e-4


def test_a_test_loss_counts_before_it_turns_and_one_lucky_evaluation_does_not():
    learning = search(lambda rate, _: draw(1.4, 1.0, 0.2, 0.9, 0.9, 1.6, 3.0), metrics=[TEST_LOSS, LOSS])
    assert (learning.metric, learning.best) == (TEST_LOSS, 0.9)


@pytest.mark.parametrize("test_loss", [Result(), draw(1.0, 1.5)], ids=["absent", "rising"])
def test_the_training_loss_gives_the_target_if_no_test_loss_falls(test_loss):
    learning = search(lambda _, trial: draw(2.0, 1.0) if trial.metric == LOSS else test_loss, metrics=[TEST_LOSS, LOSS])
    assert learning.metric == LOSS


@pytest.mark.parametrize("cases", [(0.1, 1.0, 2.0), (2.0, 1.0, 0.1)])
def test_several_cases_give_the_easiest_target_of_those_that_learn(cases):
    assert search(lambda _, trial: draw(2.0, trial.case), cases=cases).best == 1.0


@pytest.mark.parametrize(
    ("result", "error", "said"),
    [
        (draw(1.0, 1.0), NothingLearns, "no learning rate from .* lowers train/loss"),
        (Result(error="the loss is nan"), NothingLearns, "no learning rate from .* lowers train/loss"),
        (Result(error="a bug", has_crashed=True), TrialsCrash, "have failed: a bug"),
    ],
)
def test_a_model_that_learns_nothing_gets_no_target(result, error, said):
    with pytest.raises(error, match=said):
        search(lambda *_: result)


@pytest.mark.parametrize(
    ("values", "steps", "ends"),
    [
        ((2, 0.4, 0.4, 0.4, 0.39), 300, True),
        ((2, 0.4, 0.4, 0.4, 0.39), 100, False),
        ((2, 1, 0.8, 0.5, 0.4), 300, False),
    ],
)
def test_a_long_curve_ends_when_it_has_become_flat(values, steps, ends):
    assert is_over(Trial("", (), 0, 10.0, "curve"), FALLING, draw(*values).curve, steps) == ends
