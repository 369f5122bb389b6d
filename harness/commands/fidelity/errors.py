"""The errors of the predicted time per epoch, for each case and overall. Real times are medians."""

from __future__ import annotations  # else a field's annotation would resolve its lazy import

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from scipy.stats import spearmanr

from harness.calibration.constant import middle_half
from harness.records.accuracy import AGREES, signed
from harness.records.metrics import Summary
lazy from harness.commands.fidelity.suites import SuiteCase

EPOCH = "perf/time_per_epoch_s"
CALIBRATIONS = {  # the two predictions of each case (see measuring.py), with their descriptions
    "stored": "the stored calibration",
    "meanwhile": "the operators' prices alone, from a calibration between the real runs",
}
_HEADINGS = {"stored": "error, twin", "meanwhile": "error, prices alone"}  # the keys also name folders of runs


@dataclass(frozen=True)
class CaseRuns:
    """The runs of a case.

    Args:
        real: the summaries of its real runs.
        simulated: the summary of its simulated run, by the keys of `CALIBRATIONS`.
    """

    case: SuiteCase
    num_workers: int
    real: Sequence[Summary]
    simulated: Mapping[str, Summary]

    @property
    def real_s(self) -> float:
        """The median of the real times per epoch."""
        return median(run[EPOCH] for run in self.real)

    @property
    def spread(self) -> float:
        """The interquartile range of the real times, divided by their median."""
        return middle_half([run[EPOCH] for run in self.real]) / self.real_s

    @property
    def is_prediction(self) -> bool:
        """Whether the simulated time is a prediction. With one worker, the twin has measured the whole run instead."""
        return "measured/is_whole_run" not in self.simulated["stored"]

    def error(self, calibration: str) -> float:
        """Return predicted / real time per epoch - 1."""
        return self.simulated[calibration][EPOCH] / self.real_s - 1


def table(results: Sequence[CaseRuns]) -> Iterator[str]:
    """Yield the lines of a table in Markdown, with a row for each case."""
    rows = [["algorithm", "problem", "workers", "real epoch, ms", "spread", *_HEADINGS.values()]]
    for result in results:
        name = result.case.algorithm + (" (c)" if result.case.is_calibrated else "")
        errors = [_judge_error(result, calibration) for calibration in CALIBRATIONS]
        real = [f"{1e3 * result.real_s:.1f}", f"{result.spread:.0%}"]
        rows.append([name, result.case.detail, str(result.num_workers), *real, *errors])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in (rows[0], ["-" * width for width in widths], *rows[1:]):
        yield f"| {' | '.join(map(str.ljust, row, widths, strict=True))} |"


def _judge_error(result: CaseRuns, calibration: str) -> str:
    if not result.is_prediction:
        return "a measurement" if calibration == "stored" else ""
    error = result.error(calibration)
    return f"{round(100 * error):+}%" + (f" {AGREES}" if abs(error) <= result.spread else "")


def summary(results: Sequence[CaseRuns]) -> Iterator[str]:
    """Yield the errors of all cases, of the cases that resemble the calibration's loops, and of the other cases."""
    spread = median(result.spread for result in results)
    yield f"real times are medians of {len(results[0].real)} runs, half of which usually lie within {spread:.0%}"
    results = [result for result in results if result.is_prediction]
    groups = {
        "in all": results,
        "left out of the calibration": [result for result in results if not result.case.is_calibrated],
        "like its loops (c)": [result for result in results if result.case.is_calibrated],
    }
    for calibration, words in CALIBRATIONS.items():
        yield f"time per epoch with {words}:"
        for label, group in groups.items():
            if group:
                noun = "cases" if len(group) > 1 else "case"
                yield f"  {len(group)} {noun} {label}: {_describe_errors(group, calibration)}"
        yield from _describe_rankings(results, calibration)


def _describe_errors(results: Sequence[CaseRuns], calibration: str) -> str:
    median_error = median(abs(result.error(calibration)) for result in results)
    worst = max(results, key=lambda result: abs(result.error(calibration)))
    name = f"{worst.case.algorithm}, {worst.case.detail}"
    return f"median error {median_error:.1%}, worst {signed(worst.error(calibration))} ({name})"


def _describe_rankings(results: Sequence[CaseRuns], calibration: str) -> Iterator[str]:
    """Yield for each problem how well the simulator ranks the algorithms, and how much time its first choice loses."""
    by_detail = defaultdict[str, list[CaseRuns]](list)
    for result in results:
        by_detail[result.case.detail].append(result)
    for detail, group in by_detail.items():
        if len(group) > 2:
            real_s = [result.real_s for result in group]
            simulated_s = [result.simulated[calibration][EPOCH] for result in group]
            regret = real_s[simulated_s.index(min(simulated_s))] / min(real_s) - 1
            order = f"rank correlation {spearmanr(real_s, simulated_s).statistic:.2f} (Spearman), regret {regret:.1%}"
            yield f"  {len(group)} algorithms on {detail}: {order}"
