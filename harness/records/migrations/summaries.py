"""Brings a `summary.json` into today's form. Some steps need the run's curve, which is read only for them."""

import re
from collections.abc import Callable
from statistics import median

from harness.records.metrics import Summary
from harness.records.migrations.crossings import ReadCurve, judge_crossing
from harness.records.migrations.formats import Release
from harness.records.time_scale import BEST_FACTOR, MEDIAN, TIMING_FACTOR, TIMINGS, find_median_factor
from harness.target import BLEW_UP, Target, has_blown_up
from harness.terminal.caveats import CAVEATS, NO_EXCHANGE, WARNING, Caveat
from harness.terminal.speedup import FAIR, RATE_SOURCE

_UNCERTAINTY = "target/uncertainty_frac"
_ONE_RATE = "workers that average their steps have the learning rate of one worker, which lowers their efficiency"


def migrate_summary(summary: Summary, release: Release, read_curve: ReadCurve) -> Summary:
    """Return the summary of a run that `release` has begun, in today's form."""
    for last_release, step in STEPS:
        if release <= last_release:
            summary = step(summary, read_curve)
    return summary


def _restore_baseline_times(summary: Summary, read_curve: ReadCurve) -> Summary:
    """Repair a summary of release 0.14, the only one that wrote `TIMINGS` without `MEDIAN`.

    It divided the baseline's time and factors by the run's `find_median_factor`, so they are multiplied by it here.
    """
    if TIMINGS not in summary or MEDIAN in summary:
        return summary
    restored = summary | {MEDIAN: median(summary[TIMINGS])}
    for key in (TIMING_FACTOR, BEST_FACTOR, "speedup/baseline_s"):
        if key in restored:
            restored[key] *= find_median_factor(summary)
    return restored


def _add_uncertainty(summary: Summary, read_curve: ReadCurve) -> Summary:
    if _UNCERTAINTY in summary or not summary.get("target/time_s"):
        return summary
    rows, _ = read_curve()
    computed = Target.of(summary).summary(rows)
    return summary | {key: value for key, value in computed.items() if key == _UNCERTAINTY}


def _mark_blow_up(summary: Summary, read_curve: ReadCurve) -> Summary:
    if summary.get("run/status") != "finished" or summary.get("target/time_s"):
        return summary
    rows, _ = read_curve()
    return summary | {BLEW_UP: True} if has_blown_up(summary, rows) else summary


def _classify_warning(summary: Summary, read_curve: ReadCurve) -> Summary:
    """Store the text of the run's warnings as a caveat, whose kind the wording of those releases shows."""
    text = str(summary.get(WARNING) or "")
    if not text or CAVEATS in summary:
        return summary
    kind = "other"
    if "samples, so that times are wrong" in text:
        kind = "miscounted"
    elif "the workers exchanged nothing" in text:
        kind = NO_EXCHANGE
    sentence, offer, command = text.partition("; for a fair comparison: ")
    return summary | {CAVEATS: [{"kind": kind, "sentence": sentence, "fix": offer.removeprefix("; ") + command}]}


def _add_range_of_errors(summary: Summary, read_curve: ReadCurve) -> Summary:
    """Give the known error of a prediction both its ends, if only its maximum is stored."""
    largest = summary.get("predicted/step_error_frac_max")
    if largest is None or "predicted/step_error_frac_low" in summary:
        return summary
    return summary | {"predicted/step_error_frac_low": -largest, "predicted/step_error_frac_high": largest}


def _drop_proposed_targets(summary: Summary, read_curve: ReadCurve) -> Summary:
    """Drop the targets that were proposed in place of a noisy one, since they hold only for the recorded crossing."""
    proposals = ("target/clearer_value", "speedup/baseline_clearer_value")
    return {key: value for key, value in summary.items() if key not in proposals}


def _state_rate_source(summary: Summary, read_curve: ReadCurve) -> Summary:
    """Say who has chosen the learning rate of a run with an untuned baseline, or else warn that no search has."""
    command = summary.get("speedup/tune_command")
    if RATE_SOURCE in summary or not command:
        return summary
    if re.search(r"(algorithm\.|problem\.(minibatch_)?)learning_rate=", command):  # it has the run's typed settings
        return summary | {RATE_SOURCE: "user"}
    if summary.get("speedup/baseline_from_recipe"):
        return summary | {RATE_SOURCE: "problem"}
    caveats = summary.get(CAVEATS, [])
    if any(caveat["fix"].startswith(FAIR) for caveat in caveats):
        return summary
    sentence = "no search has chosen the learning rate, since an earlier release made the run"
    caveat = Caveat("unfair", sentence, FAIR + command)
    warning = "; ".join(filter(None, [summary.get(WARNING), caveat.text]))
    return summary | {CAVEATS: [*caveats, caveat._asdict()], WARNING: warning}


def _reword_fixed_rate(summary: Summary, read_curve: ReadCurve) -> Summary:
    """Keep a caveat on the rate from quoting the run's efficiency, which is another one against a table's baseline."""
    for place, caveat in enumerate(summary.get(CAVEATS, [])):
        if caveat["kind"] == "unfair" and caveat["sentence"].endswith("the learning rate of one worker"):
            caveats = list(summary[CAVEATS])
            caveats[place] = caveat | {"sentence": _ONE_RATE}
            return summary | {CAVEATS: caveats, WARNING: summary[WARNING].replace(caveat["sentence"], _ONE_RATE)}
    return summary


# The steps in their order, each after the last release that needs it.
STEPS: tuple[tuple[Release, Callable[[Summary, ReadCurve], Summary]], ...] = (
    ((0, 14), _restore_baseline_times),
    ((0, 7), judge_crossing),
    ((0, 7), _add_uncertainty),
    ((0, 6), _mark_blow_up),
    ((0, 13), _classify_warning),
    ((0, 17), _drop_proposed_targets),
    ((0, 5), _add_range_of_errors),
    ((0, 21), _reword_fixed_rate),
    ((0, 21), _state_rate_source),
)
