"""The searches of a tuning, on made-up responses whose optimum is known from a full grid."""

import math
import random
from dataclasses import replace
from functools import partial
from statistics import geometric_mean

import pytest
from made_up_trials import SAMPLES, Machine, ask_baseline, ask_row, count_steps, make_ladder

from harness.compare.grouping.statistics import CONFIDENCE, student
from harness.tuning.critical_batch import fitted
from harness.tuning.learning_rate import rate_at
from harness.tuning.settings import tune_settings
from harness.tuning.trials import BATCH, SEEDS, Result, driven, together

ROW = ask_row(1, "similar")


def tune_baseline(rate=0.1, batch=16):
    return tune_settings(make_ladder(rate, batch), ask_baseline(batch), ask_baseline(batch))


def tune_row(row=ROW, rate=0.1):
    return tune_settings(make_ladder(rate), ask_baseline(), row)


@pytest.mark.parametrize("has_plateau", [False, True])
@pytest.mark.parametrize("start", [1e-5, 0.007, 0.7, 70, 7000])
def test_the_best_learning_rate_of_the_grid_is_found_from_a_distant_start(start, has_plateau):
    best = Machine(has_plateau=has_plateau).search(tune_row(rate=start)).best
    assert count_steps(best.rate, 16) == min(count_steps(rate_at(point), 16) for point in range(-40, 10))
    assert min(best.tried) < best.rate < max(best.tried)


def test_noise_of_10_percent_between_seeds_costs_less_than_the_promised_15_percent():
    for limit in (1 + number / 20 for number in range(20)):
        rate = Machine(limit, noise=0.1).search(tune_row()).best.rate
        fewest = min(count_steps(rate_at(point), 16, limit) for point in range(-9, 9))
        assert count_steps(rate, 16, limit) <= 1.15 * fewest


@pytest.mark.parametrize("start", [1, 512])
def test_the_batch_size_with_the_least_time_is_found(start):
    tuned = Machine().search(tune_baseline(batch=start))
    assert dict(tuned.others)[BATCH] == 32  # the minimum of (1 + 20 / B) (1 + B / 50)


@pytest.mark.parametrize(("name", "start", "best"), [("momentum", 0.9, 0.975), ("beta2", 0.999, 0.992)])
def test_the_distance_of_a_momentum_from_1_is_searched(name, start, best):
    key = f"algorithm.optimizer.{name}"

    def run(trial):
        (result,) = Machine()([trial])
        ratio = (1 - dict(trial.settings).get(key, best)) / (1 - best)
        return replace(result, time_s=result.time_s * max(ratio, 1 / ratio))

    tuned = driven(tune_row(ask_row(1, "similar", ((key, start),))), lambda trials: [*map(run, trials)])
    assert dict(tuned.others)[key] == best
    assert all(0 < value < 1 for ((_, value),) in tuned.tried)


def test_a_search_for_the_batch_size_takes_few_samples_and_loses_little_to_the_full_grid():
    costs = []
    losses = []
    for limit in (1 + number / 20 for number in range(20)):
        machine = Machine(limit, noise=0.1)
        tuned = machine.search(tune_baseline())
        grid = [(rate_at(point), 2**power) for point in range(-9, 9) for power in range(10)]
        times = {(rate, batch): count_steps(rate, batch, limit) * (1 + batch / 50) for rate, batch in grid}
        losses.append(times[tuned.best.rate, dict(tuned.others)[BATCH]] / min(times.values()))
        costs.append(sum(result.samples for result in machine.results.values()) / (tuned.best.epochs * SAMPLES))
    assert geometric_mean(costs) <= 30  # the three seeds of three rates alone cost 12
    assert geometric_mean(losses) <= 1.03 and max(losses) <= 1.15  # the noise of one trial is 10%


def test_settings_with_which_a_further_seed_misses_the_target_do_not_win():
    machine = Machine()

    def run(trials):
        misses = [dict(trial.settings)[BATCH] != 16 and trial.seed != SEEDS[0] for trial in trials]
        return [Result(error="nan") if miss else result for miss, result in zip(misses, machine(trials), strict=True)]

    tuned = driven(tune_baseline(batch=32), run)
    assert dict(tuned.others)[BATCH] == 16 and tuned.time_s < math.inf


def test_a_synchronous_row_is_only_timed_and_shares_its_trials_with_the_baseline():
    machine = Machine()
    tuned = machine.search(tune_row(ask_row(4, "equal", ((BATCH, 16),))))
    assert tuned.time_s < math.inf and {trial.kind for trial in machine.results if trial.case == "row"} == {"timing"}


@pytest.mark.parametrize(
    "result", [Result(error="a bug", has_crashed=True), Result(error="nan"), Result(left=0.7, curve=((0, 2), (1, 1)))]
)
def test_a_search_that_cannot_succeed_ends(result):
    count = 0

    def run(trials):
        nonlocal count
        count += len(trials)
        assert count < 150
        return [result] * len(trials)

    assert driven(tune_row(), run).time_s == math.inf


def test_concurrent_searches_give_the_same_results_as_separate_ones():
    searches = partial(tune_row, rate=0.001), partial(tune_baseline, 50, 4)
    alone = [Machine(noise=0.1).search(search()) for search in searches]
    assert Machine(noise=0.1).search(together([search() for search in searches])) == alone


def test_the_interval_of_the_critical_batch_size_contains_the_true_value():
    luck, inside = random.Random(0), 0
    for _ in range(60):
        steps = {size: [30 * (1 + 20 / size) * math.exp(luck.gauss(0, 0.1)) for _ in range(5)] for size in (8, 32, 128)}
        fit = fitted(steps, partial(student, CONFIDENCE))
        inside += fit.low <= 20 <= fit.high < 60
    assert inside >= 52  # 57 are expected, with a standard deviation of 1.7


def test_a_fit_needs_three_batch_sizes_and_is_invalid_if_steps_rise_with_batch_size():
    assert fitted({8: [100, 101], 32: [50, 51]}, lambda freedom: 3) is None
    assert not fitted({8: [100, 101], 32: [50, 51], 128: [90, 91]}, lambda freedom: 3).holds
