"""The trials that lower a user's rate for stale updates, on made-up responses."""

import pytest

from harness.tuning.stale_rate import lower_unstable_rate
from harness.tuning.trials import RATE, Result, driven


def fall_to(loss):
    return Result(curve=((0.0, 2.0), (1.0, loss)))


def lower(respond):
    def run(trials):
        return [respond(dict(trial.settings)[RATE]) for trial in trials]

    return driven(lower_unstable_rate("", 0.2, 1.0, stale_updates=4), run)


@pytest.mark.parametrize("unstable", [Result(error="nan"), fall_to(9), fall_to(1)])
def test_the_rate_is_halved_until_it_is_stable(unstable):
    assert lower(lambda rate: unstable if rate > 0.1 else fall_to(0.2 - rate)) == 0.1


def test_a_little_noise_does_not_lower_the_rate():
    assert lower(lambda rate: fall_to(0.2 + rate / 4)) == 0.2


def test_a_fault_that_no_rate_avoids_keeps_the_rate():
    assert lower(lambda rate: Result(error="a bug")) == 0.2
