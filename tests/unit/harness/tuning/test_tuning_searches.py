"""The searches of a tuning, on made-up responses whose optimum is known from a full grid."""

import math
import random
from dataclasses import replace
from functools import partial
from statistics import geometric_mean

import pytest

from harness.compare.grouping.statistics import CONFIDENCE, student
from harness.tuning.critical_batch import fitted
from harness.tuning.learning_rate import SEEDS, RateSearch, rate_at
from harness.tuning.settings import Question, tuned
from harness.tuning.trials import BATCH, RATE, Result, driven, together

SAMPLES = 1000


def steps_of(rate, batch, limit):
    """Fewer steps for a larger rate and batch, until the rate nears its limit; infinitely many beyond."""
    return 30 / rate * limit * (1 + 20 / batch) / (1 - (rate / limit) ** 2) if rate < limit else math.inf


def machine(limit=1.3, beyond="diverges", noise=0.0, log=None):
    def run(trial):
        settings = dict(trial.settings)
        rate, batch = settings[RATE], settings.get(BATCH, 16)
        luck = random.Random(repr((rate, batch, trial.seed)))
        steps = steps_of(rate, batch, limit) * math.exp(luck.gauss(0, noise))
        epochs, stop = steps * batch / SAMPLES, min(trial.stop_epochs, 200)
        if log is not None:
            log.append(min(epochs, stop))
        if epochs <= stop:
            return Result(epochs, steps * (1 + batch / 50), 0.0, epochs)
        spent = stop if stop < 200 else math.inf
        if epochs < math.inf:
            return Result(left=1 - stop / epochs, spent_epochs=spent)
        return Result(error="nan") if beyond == "diverges" else Result(left=luck.uniform(0.5, 0.51), spent_epochs=spent)

    return lambda trials: [*map(run, trials)]


def question(rate, *others):
    return Question("case", "case", rate, others, 16 / SAMPLES)


GRID_BEST = min(steps_of(rate_at(point), 16, 1.3) for point in range(-40, 10))


@pytest.mark.parametrize("beyond", ["diverges", "ends on a plateau"])
@pytest.mark.parametrize("start", [1e-5, 0.007, 0.7, 70, 7000])
def test_the_best_learning_rate_of_the_grid_is_found_from_a_distant_start(start, beyond):
    found = driven(tuned(question(start)), machine(beyond=beyond))
    assert steps_of(found.best.rate, 16, 1.3) == GRID_BEST
    assert min(found.best.tried) < found.best.rate < max(found.best.tried)


@pytest.mark.parametrize("beyond", ["diverges", "ends on a plateau"])
@pytest.mark.parametrize("start", [0.125, 0.5, 1.0, 4.0])
def test_a_race_ends_within_a_factor_of_2_of_the_best_rate(start, beyond):
    log = []
    best = driven(RateSearch("case", (), 20.0).race(start, 20.0), machine(beyond=beyond, log=log))
    assert best.rate in (0.5, 1.0)
    assert len(log) <= (4 if start in (0.5, 1.0) else 12)


def test_a_race_lengthens_only_its_leader_and_gives_up_a_target_that_no_rate_comes_closer_to():
    assert driven(RateSearch("case", (), 200.0).race(0.5, 1.0), machine()).first.reached
    lengths = []

    def stagnate(trials):
        lengths.extend(trial.stop_epochs for trial in trials)
        rates = [dict(trial.settings)[RATE] for trial in trials]
        return [Result(left=0.2 + abs(math.log2(rate)) / 10, spent_epochs=lengths[-1]) for rate in rates]

    assert driven(RateSearch("case", (), 200.0).race(1.0, 10.0), stagnate).rate == 1.0
    assert lengths == [10.0, 10.0, 10.0, 30.0]


def test_hopeless_trials_are_stopped_early():
    log = []
    found = driven(tuned(question(0.007)), machine(log=log))
    assert max(log) <= 3 * found.best.epochs and sum(log) <= 30 * found.best.epochs


def test_noise_of_10_percent_between_seeds_costs_less_than_the_promised_15_percent():
    for limit in (1 + number / 20 for number in range(20)):
        rate = driven(tuned(question(0.01)), machine(limit, noise=0.1)).best.rate
        assert steps_of(rate, 16, limit) <= 1.15 * min(steps_of(rate_at(point), 16, limit) for point in range(-9, 9))


@pytest.mark.parametrize("start", [1, 512])
def test_the_batch_size_with_the_least_time_is_found(start):
    found = driven(tuned(question(0.1, (BATCH, start))), machine())
    assert dict(found.others)[BATCH] == 32  # the minimum of (1 + 20 / B) (1 + B / 50)


@pytest.mark.parametrize(("name", "start", "best"), [("momentum", 0.9, 0.975), ("beta2", 0.999, 0.992)])
def test_the_distance_of_a_momentum_from_1_is_searched(name, start, best):
    key = f"algorithm.optimizer.{name}"

    def run(trial):
        (result,) = machine()([trial])
        ratio = (1 - dict(trial.settings)[key]) / (1 - best)
        return replace(result, time_s=result.time_s * max(ratio, 1 / ratio))

    found = driven(tuned(question(0.1, (key, start))), lambda trials: [*map(run, trials)])
    assert dict(found.others)[key] == best
    assert all(0 < value < 1 for ((_, value),) in found.tried)


def test_a_search_for_the_batch_size_takes_few_trials_and_loses_little_to_the_full_grid():
    log, losses = [], []
    for limit in (1 + number / 20 for number in range(20)):
        found = driven(tuned(question(0.1, (BATCH, 16))), machine(limit, noise=0.1, log=log))
        grid = [(rate_at(point), 2**power) for point in range(-9, 9) for power in range(10)]
        times = {(rate, batch): steps_of(rate, batch, limit) * (1 + batch / 50) for rate, batch in grid}
        losses.append(times[found.best.rate, dict(found.others)[BATCH]] / min(times.values()))
    assert len(log) <= 20 * 30  # a whole search for the learning rate of each batch size takes about 60
    assert geometric_mean(losses) <= 1.02 and max(losses) <= 1.15  # the noise of one trial is 10%


def test_a_small_gain_moves_the_batch_size_only_one_step():
    usual, sizes = machine(), set()

    def run(trials):
        """Every batch size is as fast as 16, but each halving seems to save 10%."""
        found = usual([replace(trial, settings=trial.settings[1:]) for trial in trials])
        sizes.update(dict(trial.settings)[BATCH] for trial in trials)
        luck = [(dict(trial.settings)[BATCH] / 16) ** 0.15 for trial in trials]
        return [replace(result, time_s=result.time_s * factor) for result, factor in zip(found, luck, strict=True)]

    driven(tuned(question(0.1, (BATCH, 16))), run)
    assert sizes == {8, 16, 32}


def test_settings_with_which_a_further_seed_misses_the_target_do_not_win():
    usual = machine()

    def run(trials):
        misses = [dict(trial.settings)[BATCH] != 16 and trial.seed != SEEDS[0] for trial in trials]
        return [Result(error="nan") if miss else result for miss, result in zip(misses, usual(trials), strict=True)]

    found = driven(tuned(question(0.1, (BATCH, 32))), run)
    assert dict(found.others)[BATCH] == 16 and found.time_s < math.inf


@pytest.mark.parametrize(("start", "most_trials"), [(32, 12), (4, 24), (256, 24)])
def test_a_search_from_a_near_result_finds_a_good_batch_size_with_few_trials_and_one_seed(start, most_trials):
    asked = []

    def run(trials):
        asked.extend(trials)
        return machine()(trials)

    near = Question("timed", "cheap", 0.5, ((BATCH, start),), start / SAMPLES)
    found = driven(tuned(near, steps_of(0.5, start, 1.3) * start / SAMPLES, confirms=False), run)
    assert dict(found.others)[BATCH] in (16, 32, 64)  # these are within 12% of the least time
    assert len(asked) <= most_trials and {trial.seed for trial in asked} == {SEEDS[0]}
    held = [trial.settings for trial in asked if machine()([trial])[0].reached]
    assert len(held) == len(set(held))  # the trial that times a batch size also counts for its rate


@pytest.mark.parametrize(
    "result", [Result(error="a bug"), Result(error="no", is_refused=True), Result(left=0.7, spent_epochs=1e-9)]
)
def test_a_search_that_cannot_succeed_ends(result):
    count = 0

    def run(trials):
        nonlocal count
        count += len(trials)
        assert count < 150
        return [result] * len(trials)

    assert driven(tuned(question(0.1)), run).time_s == math.inf


def test_concurrent_searches_give_the_same_results_as_separate_ones():
    questions = [question(0.001), question(50, (BATCH, 4))]
    alone = [driven(tuned(each), machine(noise=0.1)) for each in questions]
    assert driven(together([tuned(each) for each in questions]), machine(noise=0.1)) == alone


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
