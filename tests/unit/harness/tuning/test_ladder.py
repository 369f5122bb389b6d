"""The ladder of batches, on made-up curves whose optimum is known from a full grid."""

import math
from dataclasses import replace

import pytest
from made_up_trials import SAMPLES, TARGET, Machine, ask_row, count_steps, make_ladder

from harness.tuning.learning_rate import Race
from harness.tuning.level import find_learning
from harness.tuning.trials import BATCH, EPOCHS, RATE, Result, driven


@pytest.mark.parametrize("has_plateau", [False, True])
@pytest.mark.parametrize("guess", [1e-5, 0.007, 0.7, 70, 7000])
def test_the_first_rung_has_a_rate_within_a_factor_of_2_of_the_best(guess, has_plateau):
    assert Machine(has_plateau=has_plateau).search(make_ladder(guess).find_first_rung()).best.rate in (0.5, 1.0)


def test_the_curve_that_gave_the_target_opens_the_first_race_and_a_typed_target_gets_the_same_rate():
    machine = Machine()
    ladder = make_ladder()
    learning, curve = machine.search(find_learning(ladder.start))
    taken = machine.search(replace(ladder, rate=learning.rate, curve=curve).find_first_rung())
    raced = [dict(trial.settings)[RATE] for trial in machine.results if trial.kind == "race"]
    assert raced and learning.rate not in raced
    assert taken.best.rate == machine.search(ladder.find_first_rung()).best.rate


@pytest.mark.parametrize("overhead", [5, 50, 800, 50_000])
def test_the_baseline_is_near_the_fastest_batch_of_its_hardware(overhead):
    def time_batch(batch):
        return (1 + 20 / batch) * (1 + batch / overhead)

    fastest = Machine(overhead=overhead).search(make_ladder().find_fastest("timed", SAMPLES))
    # The climb ends once twice the batch saves at most a tenth of the steps.
    assert time_batch(fastest.batch) <= 1.15 * min(time_batch(2**power) for power in range(4, 13))


def test_the_baseline_fits_the_memory_and_the_training_set():
    assert Machine(overhead=50_000, most_batch=32).search(make_ladder().find_fastest("timed", SAMPLES)).batch == 32
    assert Machine(overhead=50_000).search(make_ladder().find_fastest("timed", 63)).batch == 32


def test_a_rung_has_two_trials_and_the_loser_ends_before_the_target():
    machine = Machine()
    rung = machine.search(make_ladder().find_rung(128))
    samples = [result.samples for trial, result in machine.results.items() if dict(trial.settings)[BATCH] == 128]
    assert len(samples) == 2 and min(samples) < 0.8 * rung.best.epochs * SAMPLES


@pytest.mark.parametrize(("workers", "batch"), [(4, 64), (14, 256), (3, 64)])
def test_a_synchronous_row_takes_the_rate_of_the_nearest_rung_without_a_trial(workers, batch):
    machine = Machine()
    row = machine.search(make_ladder().find_row(ask_row(workers, "equal"), ()))
    assert {trial.case for trial in machine.results} == {"one"}
    assert max(dict(trial.settings)[BATCH] for trial in machine.results) == batch
    assert row.best.rate == machine.search(make_ladder().find_rung(batch)).best.rate


def test_another_row_races_from_the_rate_of_its_rung():
    one, row = Machine(), Machine(limit=0.24)

    def run(trials):
        return [(row if trial.case == "row" else one)([trial])[0] for trial in trials]

    assert driven(make_ladder().find_row(ask_row(4, "similar"), ()), run).best.rate == 0.125
    assert len(row.results) <= 7 and all(trial.kind == "race" for trial in row.results)


def test_a_schedule_grows_until_the_target_lies_well_within_it():
    ladder = make_ladder()
    ladder = replace(ladder, start=replace(ladder.start, others=((BATCH, 16), (EPOCHS, 0.5))), most_epochs=200)
    rung = Machine().search(ladder.find_rung(256))
    assert rung.batch == 256 and dict(rung.others)[EPOCHS] > 0.5
    assert rung.best.epochs <= 0.75 * dict(rung.others)[EPOCHS]


def test_trials_grow_until_the_target_is_reached_or_no_rate_comes_closer():
    race = Race("one", (), TARGET, 200.0)
    best = Machine().search(race.run(race.open(0.5, 0.01, 0.0)))
    assert best.epochs == pytest.approx(
        count_steps(best.rate, 16) * 16 / SAMPLES, rel=0.01
    )  # the curve is interpolated
    lengths = []

    def creep(trials):
        (trial,) = trials
        lengths.append(trial.stop_epochs)
        loss = 0.6 + abs(math.log2(dict(trial.settings)[RATE])) / 10
        curve = (0.0, 2.0), (trial.stop_epochs / 3, loss + 0.05), (trial.stop_epochs, loss)
        return [Result(left=(loss - 0.2) / 1.8, spent_epochs=trial.stop_epochs, curve=curve)]

    assert driven(race.run(race.open(1.0, 10.0, 0.0)), creep).rate == 1.0
    assert lengths == [10.0, 10.0, 10.0]


def test_a_race_does_not_follow_a_rate_whose_trial_ended_while_it_touched_the_target():
    machine = Machine(limit=1.9)

    def run(trials):
        (trial,) = trials
        if dict(trial.settings)[RATE] == 2 and trial.stop_epochs == 1:
            return [Result(epochs=0.01, left=0.0, spent_epochs=1, is_cut_short=True)]
        return machine(trials)

    race = Race("one", (), TARGET)
    assert driven(race.run(race.open(2.0, 1.0, 0.0)), run).rate == 1


def test_the_climb_ends_at_the_first_rung_that_the_budget_has_too_little_room_for():
    room = 1.4 * Machine().search(make_ladder().find_rung(64)).best.epochs
    machine = Machine(overhead=50_000)
    fastest = machine.search(replace(make_ladder(), most_epochs=room).find_fastest("timed", SAMPLES))
    assert fastest.batch < 64 == max(dict(trial.settings)[BATCH] for trial in machine.results)


def test_the_climb_ends_after_two_rungs_that_save_no_steps(monkeypatch):
    monkeypatch.setattr("made_up_trials.count_steps", lambda rate, batch, limit: count_steps(rate, min(batch, 32)))
    machine = Machine(overhead=50_000)
    assert machine.search(make_ladder().find_fastest("timed", SAMPLES)).batch == 32
    assert max(dict(trial.settings)[BATCH] for trial in machine.results) == 128
