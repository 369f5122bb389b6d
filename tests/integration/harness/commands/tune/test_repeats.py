"""The rows and the baseline of a tuning share the trials that take the same steps."""

from dataclasses import replace

import pytest

from harness.commands.tune.cases import baselines_of, rows_of
from harness.commands.tune.executing import run_trial
from harness.commands.tune.repeats import LongestTrials
from harness.tuning.trials import BATCH, RATE, Result, Trial

TUNING = ["algorithm=all_reduce", "problem=digits_mlp", "target.loss=2", "hardware=sim_ethernet", "tracking=none"]
REACHED = Result(0.5, 1.0, 0.0, 0.7)


def make_trials(*settings):
    """Return the repeats of a tuning, a trial of its row, and one of its baseline with the same batch and rate."""
    (row,), _ = rows_of([*TUNING, "algorithm.batch_size=64", *settings], [], None)
    (baseline,) = baselines_of([row])
    of_row = Trial(row.cheap, ((RATE, 0.5),), 1, 2.0)
    return LongestTrials([row]), of_row, Trial(baseline.cheap, ((BATCH, 64), (RATE, 0.5)), 1, 1.0)


def test_the_baseline_gets_the_epochs_that_its_own_trial_would_give():
    repeats, of_row, of_baseline = make_trials("hardware.num_workers=1")
    assert repeats.choose_new([of_baseline, of_row]) == [of_row]
    repeats.add(of_row, run_trial(of_row))
    shared = repeats.find_result(of_baseline)
    assert shared.reached and shared.epochs == pytest.approx(run_trial(of_baseline).epochs, rel=1e-4)  # float32
    others = [replace(of_baseline, seed=2), replace(of_baseline, settings=((BATCH, 32), (RATE, 0.5)))]
    assert repeats.choose_new([of_baseline, *others]) == others


def test_a_longer_trial_runs_unless_the_shorter_one_has_held_the_target():
    repeats, longer, shorter = make_trials("hardware.num_workers=1")
    undecided = [Result(left=0.5, spent_epochs=1.0), replace(REACHED, is_cut_short=True), Result(is_refused=True)]
    for seed, result in enumerate([*undecided, REACHED]):
        repeats.add(replace(shorter, seed=seed), result)
    assert [repeats.find_result(replace(longer, seed=seed)) for seed in range(4)] == [None, None, None, REACHED]


@pytest.mark.parametrize("typed", ["hardware.num_workers=2", "hardware.num_workers=1 algorithm/compression=top_k"])
def test_a_row_with_other_steps_shares_nothing(typed):
    repeats, *trials = make_trials(*typed.split())
    assert repeats.choose_new(trials) == trials
