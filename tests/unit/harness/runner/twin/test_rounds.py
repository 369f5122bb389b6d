"""Planted timings show when a twin trusts the time of its step. All times are in milliseconds."""

from statistics import fmean

import pytest

from harness.runner.twin.rounds import StepTime, average_rounds, judge_measurements

QUIET = [6.0, 6.6, 5.4, 6.3, 5.8]
MIXED = [13.4, 13.4, 12.9, 5.7, 6.8]
SLOW = [13.0] * 5
SLOW_WORKER = [(6.0, 13.0)] * 5


def make_timing(round_ms):
    """Return the timing of a round, which is given as one time or as a time for each worker."""
    workers_ms = round_ms if isinstance(round_ms, tuple) else (round_ms, round_ms)
    return StepTime(0.0, fmean(workers_ms) / 1e3, workers_s=tuple(worker_ms / 1e3 for worker_ms in workers_ms))


def judge(measurements_ms, earlier_ms):
    measurements = []
    for rounds_ms in measurements_ms:
        measurements.append([[make_timing(round_ms)] for round_ms in rounds_ms])
    return judge_measurements(measurements, [[time_ms / 1e3 for time_ms in earlier_ms]])


TRUSTED = {  # the measurements, the earlier times, and the result
    "a quiet machine": ([QUIET], [], 6),
    "a quiet machine as before": ([QUIET], [5.5, 6.5], 6),
    "a single round": ([[6.0]], [], 6),
    "slow rounds that the median hides": ([[13.0, 6.0, (6.0, 13.0), 5.9, 5.8]], [], 6),
    "mixed rounds, then quiet ones": ([MIXED, QUIET], [], 6),
    "a slow worker, then none": ([SLOW_WORKER, QUIET], [], 6),
    "slow rounds, then as before": ([SLOW, SLOW, QUIET], [6], 6),
    "one freak among ten rounds": ([[6.0, 6.0, 4.0, 6.0, 6.0], QUIET], [], 6),
    "faster than before, twice": ([QUIET, QUIET], [13], 6),
    "faster than before, then slow again": ([QUIET, SLOW], [13], 6),
    "one slow command in the past": ([QUIET], [6, 13], 6),
    "a machine that has become slower": ([SLOW], [6, 13, 13], 13),
}
DOUBTED = {  # the same, and words of the doubt
    "mixed rounds": ([MIXED], [], 12.9, "12.9 ms in most rounds, but 5.7 ms"),
    "two rounds": ([[13.0, 6.0]], [], 9.5, "but 6 ms"),
    "mixed rounds, then slow ones": ([MIXED, SLOW, SLOW], [], 12.9, "but 6.8 ms"),
    "a slow worker": ([SLOW_WORKER], [], 9.5, "13 ms on one core, but 6 ms"),
    "one slow worker of four": ([[(6.0, 6.0, 12.0, 6.0)] * 5], [], 7.5, "12 ms on one core"),
    "three slow workers of four": ([[(12.0, 6.0, 12.0, 12.0)] * 5], [], 10.5, "but 6 ms on another"),
    "slower than before": ([SLOW, SLOW, SLOW], [6], 13, "13 ms now, but 6 ms"),
    "half as slow again as before": ([[9.0] * 5], [6], 9, "9 ms now"),
    "slower in a second command": ([SLOW], [6, 13], 13, "13 ms now"),
    "faster than before, once": ([QUIET], [13], 6, "6 ms now, but 13 ms"),
    "the fastest of doubtful ones": ([SLOW, SLOW_WORKER, SLOW], [6], 9.5, "on one core"),
}


@pytest.mark.parametrize(("measurements_ms", "earlier_ms", "step_ms"), TRUSTED.values(), ids=TRUSTED)
def test_times_that_agree_are_trusted(measurements_ms, earlier_ms, step_ms):
    verdict = judge(measurements_ms, earlier_ms)
    assert verdict.doubt == "" and verdict.timings[0].step_s == pytest.approx(step_ms / 1e3)


@pytest.mark.parametrize(("measurements_ms", "earlier_ms", "step_ms", "words"), DOUBTED.values(), ids=DOUBTED)
def test_times_that_disagree_are_doubted(measurements_ms, earlier_ms, step_ms, words):
    verdict = judge(measurements_ms, earlier_ms)
    assert words in verdict.doubt and verdict.timings[0].step_s == pytest.approx(step_ms / 1e3)
    assert verdict.is_steady == ("earlier command" in verdict.doubt)


def test_the_step_of_the_baseline_is_judged_too():
    rounds = [[make_timing(baseline_ms), make_timing(6.0)] for baseline_ms in MIXED]
    assert "but 5.7 ms" in judge_measurements([rounds], [[], []]).doubt


def test_the_steps_of_all_rounds_keep_their_ratio():
    rounds = [(1.0, 1.5), (2.0, 3.0), (1.4, 4.0)]  # the plain medians would be 1.4 and 3
    first, second = average_rounds([[StepTime(0.0, step_s) for step_s in steps] for steps in rounds])
    assert second.step_s / first.step_s == pytest.approx(1.5)
