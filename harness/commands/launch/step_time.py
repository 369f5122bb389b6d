"""Finds the time of a script's step: the median, or a mean if only some steps communicate, which a median hides."""

from collections import Counter
from collections.abc import Sequence
from itertools import chain, pairwise
from statistics import fmean, median

from hardware.launcher.common.attempt import ScriptAttempt
from hardware.periods import are_connected, find_period, groups_in
from harness.records.metrics import Summary

STEP = "perf/step_s"
PERIOD = "perf/period"
MEAN_OF = "perf/mean_of_steps"
STARTUP = 2  # the first steps, which send more than later ones: DDP rebuilds its buckets in the second
NEGLIGIBLE = 0.02  # the fraction of the time by which steps with unusual communication may be slower than the others


def step_time(steps_s: Sequence[float], last: ScriptAttempt, is_cut: bool) -> Summary:
    """Return the time of a step, or a warning that the steps cannot show it.

    Args:
        steps_s: the durations of the steps of all attempts, without the first of each.
        last: the last attempt. Its own `steps_s` are the times at which its steps ended.
        is_cut: whether --steps has stopped the script, so that later steps might have differed from those seen.
    """
    by_median: Summary = {STEP: median(steps_s)}
    first = min(STARTUP, len(last.steps_s) - 1)  # the index of the first step whose traffic is compared
    sent_by_rank = [steps[first:] for steps in last.sent if steps]
    sent = list(zip(*sent_by_rank, strict=False))  # by step, then by rank
    ends_s = last.steps_s[first - 1 :]  # the step `first` begins where the one before it ends
    times_s = [end_s - begin_s for begin_s, end_s in pairwise(ends_s)][: len(sent)]
    num_ranks = len(last.sent)
    if first < 1 or not times_s or num_ranks == 1:  # there is no traffic to compare
        return by_median
    groups = groups_in(chain.from_iterable(sent_by_rank))  # the groups of ranks that have communicated
    if is_cut and not are_connected(groups, num_workers=num_ranks, num_ranks=num_ranks):
        return _warn_of_unknown_time(last, "some ranks sent nothing to the others")
    period = find_period(sent)  # the number of steps after which the traffic repeats
    if period == 1:
        return by_median
    if period is not None:
        count = len(times_s) // period * period  # the steps of whole periods
        return {STEP: fmean(times_s[:count]), PERIOD: period, MEAN_OF: count}

    # There is no period. The median is still right if the steps with unusual traffic hardly change the time.
    counts = Counter(sent)
    ((commonest, _),) = counts.most_common(1)
    unusual_s = [time_s for time_s, traffic in zip(times_s, sent, strict=False) if traffic != commonest]
    extra_s = sum(abs(time_s - by_median[STEP]) for time_s in unusual_s)
    if extra_s <= NEGLIGIBLE * sum(times_s):
        return by_median
    has_few_patterns = len(counts) <= max(2, len(sent) / 2)  # false with experts, whose sizes vary all the time
    if is_cut and has_few_patterns:  # there may be a period that is longer than these steps show
        return _warn_of_unknown_time(last, "some steps sent more than the others, and did not repeat")
    return {STEP: fmean(times_s), MEAN_OF: len(times_s)}


def _warn_of_unknown_time(last: ScriptAttempt, observation: str) -> Summary:
    fix = f"raise --steps to twice the period of the script's exchanges, plus {STARTUP}"
    reason = f"in the {len(last.steps_s)} steps that were run {observation}"
    return {"run/warning": f"no step time is given: {reason}: {fix}"}
