"""Lists the caveats of a run. Its summary, a sweep, a comparison, their files and W&B only format this list.

A run stores the list as `run/caveats`. The warnings among them are found while the run is evaluated. The others follow
from numbers that a comparison may change, as when it takes another baseline, so they are derived on each reading.
"""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from harness.target import BASELINE_NOISE, NOISE, NOISY, Target
from harness.terminal.calls import TUNE, describe_call, is_python_caller
from harness.terminal.doubts import explain_doubt
from harness.terminal.guesses import describe_missing_tests, describe_unpriced_operators
from harness.terminal.speedup import FAIR, describe_age

CAVEATS = "run/caveats"
WARNING = "run/warning"  # the text of all warnings
SPEED_CHANGE = "table/speed_change"  # under these three keys a comparison adds sentences to summaries, in memory only
MACHINES = "table/machines"
AUTOGRAD = "table/autograd"
NO_EXCHANGE = "no_exchange"  # the kind of a run that ended before its workers had averaged once
DISTURBED = 0.1  # a run is disturbed if a worker loses this fraction of its time to other programs
TIME = "time"
SPEEDUP = "speedup"
EFFICIENCY = "statistical_efficiency"
RESULTS = (TIME, SPEEDUP, EFFICIENCY, "loss")


class CaveatKind(NamedTuple):
    """The properties that all caveats of one kind share.

    Args:
        affects: the numbers that may be wrong or misleading.
        label: the word before the caveat on the terminal.
        mark: the sign beside these numbers in tables and figures.
        footnote: replaces the caveat's sentence in a table for a paper.
        is_invalid: whether the time means nothing, so that the run cannot win.
    """

    affects: tuple[str, ...]
    label: str = "warning"
    mark: str = ""
    footnote: str = ""
    is_invalid: bool = False


WARNING_KINDS = {  # these are found while a run is evaluated; the further `KINDS` are derived on each reading
    "miscounted": CaveatKind((TIME, SPEEDUP, EFFICIENCY), mark="?", is_invalid=True),
    NO_EXCHANGE: CaveatKind(RESULTS, is_invalid=True),
    "unsteady": CaveatKind(RESULTS),
    "met_at_start": CaveatKind((TIME, SPEEDUP, EFFICIENCY)),
    "samples": CaveatKind(RESULTS),
    "state": CaveatKind(RESULTS),
    "evaluation": CaveatKind(RESULTS),
    "uncompiled": CaveatKind((TIME, SPEEDUP)),
    "unfair": CaveatKind((SPEEDUP, EFFICIENCY)),
    "unlogged": CaveatKind(()),
    "other": CaveatKind(RESULTS),
}
_SHARED = "Other programs shared the cores of"
_NOISY = "The target lies in the noise of training, so the time to it is largely luck."
_BRIEF = "The baseline ran only briefly, which gives a throughput but no speedup to the target."
_UNSOUND = "The simulation rests on a measurement that is missing, disturbed or in doubt."
_SKIP_AUTOGRAD = "a GradientAlgorithm skips it with FlatModel(self, problem, module, guard=False).backward(batch)"
KINDS = WARNING_KINDS | {
    "short_baseline": CaveatKind((SPEEDUP, EFFICIENCY), "baseline", footnote=_BRIEF),
    "no_baseline": CaveatKind(
        (SPEEDUP, EFFICIENCY), "baseline", footnote="The run has no baseline, and so no speedup."
    ),
    "old_baseline": CaveatKind((SPEEDUP,), "age"),
    "speed_change": CaveatKind((TIME, SPEEDUP), "timings"),
    "machines": CaveatKind((SPEEDUP, EFFICIENCY), "machines"),
    "autograd": CaveatKind((TIME, SPEEDUP), "autograd"),
    "disturbed": CaveatKind((TIME, SPEEDUP), "disturbed", "!", f"{_SHARED} a run, so the time is too long."),
    "disturbed_baseline": CaveatKind(
        (SPEEDUP,), "disturbed", "!", f"{_SHARED} the baseline, so the speedup is too large."
    ),
    "doubt": CaveatKind((SPEEDUP,), "doubt", "?"),
    "noisy_target": CaveatKind((TIME, SPEEDUP, EFFICIENCY), "noise", footnote=_NOISY),
    "measurement": CaveatKind((TIME, SPEEDUP), footnote=_UNSOUND),
    "unpriced": CaveatKind((TIME, SPEEDUP), "unpriced"),
    "slow_data": CaveatKind(
        (TIME, SPEEDUP), "data", footnote="The workers waited for data, which is part of the time."
    ),
}


class Caveat(NamedTuple):
    """One reason to doubt a result.

    Args:
        kind: a key of `KINDS`.
        fix: what to do about it; "" if the sentence says that, or if nothing helps.
    """

    kind: str
    sentence: str
    fix: str = ""

    @property
    def traits(self) -> CaveatKind:
        """The numbers that the caveat affects, and how it is shown."""
        return KINDS[self.kind]

    @property
    def text(self) -> str:
        """The sentence with its fix."""
        separator = "; " if ": " in self.sentence + self.fix else ": "
        return separator.join(filter(None, [self.sentence, self.fix]))


def list_caveats(summary: Mapping[str, Any]) -> list[Caveat]:
    """Return all caveats of a run of any release. For a caller in Python, a call replaces the command that tunes.

    >>> list_caveats({"perf/disturbed_frac": 0.5, "speedup/baseline_disturbed_frac": 0.01})[0].text
    "other programs took a worker's core for 50% of the run: repeat it on idle cores"
    """
    caveats = _collect_caveats(summary)
    if is_python_caller():
        fix = FAIR + describe_call("tune", **summary.get(TUNE, {}))
        caveats = [caveat._replace(fix=fix) if caveat.fix.startswith(FAIR) else caveat for caveat in caveats]
    return caveats


def _collect_caveats(summary: Mapping[str, Any]) -> list[Caveat]:
    """Return all caveats of a run as its summary stores them, with shell commands."""
    fix = "repeat it on idle cores"
    baseline_fix = fix if "speedup/scaling" in summary else f"{fix} with baseline=fresh"  # scripts lack that setting
    disturbed_baseline = _describe_disturbance(summary, "speedup/baseline_disturbed_frac", "the baseline")
    limit_kind = "no_baseline" if summary.get("speedup/baseline_extent") == "none" else "short_baseline"
    caveats = [
        Caveat(limit_kind, summary.get("speedup/baseline_limit", "")),
        Caveat("old_baseline", describe_age(summary), "baseline=fresh times a new one"),
        Caveat("speed_change", summary.get(SPEED_CHANGE, ""), "repeat the runs in one sweep, with several seeds"),
        Caveat("machines", summary.get(MACHINES, "")),
        Caveat("autograd", summary.get(AUTOGRAD, ""), _SKIP_AUTOGRAD),
        Caveat("disturbed", _describe_disturbance(summary, "perf/disturbed_frac", "the run"), fix),
        Caveat("disturbed_baseline", disturbed_baseline, baseline_fix),
        Caveat("doubt", *explain_doubt(summary)),
        Caveat("noisy_target", *_explain_noisy_target(summary)),
        Caveat("measurement", summary.get("measured/warning", "")),
        Caveat("measurement", describe_missing_tests(summary)),
        Caveat("unpriced", describe_unpriced_operators(summary)),
        *_read_warnings(summary),
        Caveat("slow_data", summary.get("data/advice", "")),
    ]
    return [caveat for caveat in caveats if caveat.sentence]


def store_caveats_(summary: dict[str, Any], warnings: Iterable[Caveat | None] = ()) -> None:
    """Add some warnings to a summary, and bring its list of caveats up to date."""
    caveats = [*_collect_caveats(summary), *(warning for warning in warnings if warning and warning.sentence)]
    summary.pop(CAVEATS, None)
    if caveats:
        summary[CAVEATS] = [caveat._asdict() | {"affects": list(caveat.traits.affects)} for caveat in caveats]
    text = join_warnings(caveats)
    if text:
        summary[WARNING] = text


def join_warnings(caveats: Iterable[Caveat]) -> str:
    """Return the text of `run/warning` for some caveats."""
    return "; ".join(caveat.text for caveat in caveats if caveat.kind in WARNING_KINDS)


def has_invalid_time(summary: Mapping[str, Any]) -> bool:
    """Return whether a run's time means nothing. Such a run wins nothing, and is the baseline of no other."""
    return any(caveat.traits.is_invalid for caveat in _read_warnings(summary))


def is_disturbed(summary: Mapping[str, Any], key: str = "perf/disturbed_frac") -> bool:
    """Return whether other programs took so much of a real run's cores that its times are wrong."""
    return summary.get(key, 0.0) >= DISTURBED


def _describe_disturbance(summary: Mapping[str, Any], key: str, run: str) -> str:
    return f"other programs took a worker's core for {summary[key]:.0%} of {run}" if is_disturbed(summary, key) else ""


def _read_warnings(summary: Mapping[str, Any]) -> list[Caveat]:
    """Return the stored warnings. Those of scripts and predictions are only a text."""
    warnings = []
    for entry in summary.get(CAVEATS, ()):
        if entry["kind"] in WARNING_KINDS:
            warnings.append(Caveat(entry["kind"], entry["sentence"], entry["fix"]))
    text = str(summary.get(WARNING) or "")
    return warnings if join_warnings(warnings) == text else [Caveat("other", text)]


def _explain_noisy_target(summary: Mapping[str, Any]) -> tuple[str, str]:
    """Return a sentence and a fix if noise has decided when a run or its baseline reached the target; else ("", "").

    The fix names `target.value`, since that overrides `target.loss` and suits any metric.
    """
    noise = max(summary.get(NOISE, 0.0), summary.get(BASELINE_NOISE, 0.0))
    if noise < NOISY:
        return "", ""
    metric = Target.of(summary).metric
    sentence = f"the target lies in the noise of {metric}, which may have moved the time to it by {noise:.0%}"
    return sentence, "set an easier target.value"
