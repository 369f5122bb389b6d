"""The errors of the predicted time per epoch, for each case and overall. Real times are medians."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import TYPE_CHECKING

from scipy.stats import spearmanr

from harness.calibration.constant import middle_half
from harness.records.accuracy import AGREES, signed
from harness.records.metrics import Summary

if TYPE_CHECKING:
    from harness.commands.fidelity.suites import Case

EPOCH = "perf/time_per_epoch_s"
CALIBRATIONS = {
    "stored": "the stored calibration",
    "meanwhile": "the operators' prices alone, from a calibration between the real runs",
}
_HEADINGS = {"stored": "error, twin", "meanwhile": "error, prices alone"}  # the keys also name folders of runs


@dataclass(frozen=True)
class Result:
    """The runs of a case.

    Args:
        real: the summaries of its real runs.
        simulated: the summary of its simulated run, by the keys of `CALIBRATIONS`.
    """

    case: "Case"
    num_workers: int
    real: Sequence[Summary]
    simulated: Mapping[str, Summary]

    @property
    def real_s(self) -> float:
        """The median of the real times per epoch."""
        return median(each[EPOCH] for each in self.real)

    @property
    def spread(self) -> float:
        """The interquartile range of the real times, divided by their median."""
        return middle_half([each[EPOCH] for each in self.real]) / self.real_s

    @property
    def is_prediction(self) -> bool:
        """Whether the twin predicts something. With one worker it has timed all that it simulates."""
        return "measured/is_whole_run" not in self.simulated["stored"]

    def error(self, calibration: str) -> float:
        """Return predicted / real time per epoch - 1."""
        return self.simulated[calibration][EPOCH] / self.real_s - 1


def table(results: Sequence[Result]) -> Iterator[str]:
    """Yield the lines of a table in Markdown, with a row for each case."""
    rows = [["algorithm", "problem", "workers", "real epoch, ms", "spread", *_HEADINGS.values()]]
    for each in results:
        name = each.case.algorithm + (" (c)" if each.case.is_calibrated else "")
        errors = [_judge_error(each, calibration) for calibration in CALIBRATIONS]
        rows.append(
            [name, each.case.detail, str(each.num_workers), f"{1e3 * each.real_s:.1f}", f"{each.spread:.0%}", *errors]
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in (rows[0], ["-" * width for width in widths], *rows[1:]):
        yield f"| {' | '.join(map(str.ljust, row, widths))} |"


def _judge_error(result: Result, calibration: str) -> str:
    if not result.is_prediction:
        return "a measurement" if calibration == "stored" else ""
    error = result.error(calibration)
    return f"{round(100 * error):+}%" + (f" {AGREES}" if abs(error) <= result.spread else "")


def summary(results: Sequence[Result]) -> Iterator[str]:
    """Yield the errors of all cases, of the cases that resemble the calibration's loops, and of the other cases."""
    spread = median(each.spread for each in results)
    yield f"real times are medians of {len(results[0].real)} runs, half of which usually lie within {spread:.0%}"
    results = [each for each in results if each.is_prediction]
    groups = {
        "in all": results,
        "left out of the calibration": [each for each in results if not each.case.is_calibrated],
        "like its loops (c)": [each for each in results if each.case.is_calibrated],
    }
    for calibration, words in CALIBRATIONS.items():
        yield f"time per epoch with {words}:"
        for what, some in groups.items():
            if some:
                yield f"  {len(some)} case{'s' * (len(some) > 1)} {what}: {_errors(some, calibration)}"
        yield from _choices(results, calibration)


def _errors(results: Sequence[Result], calibration: str) -> str:
    usual = median(abs(each.error(calibration)) for each in results)
    worst = max(results, key=lambda each: abs(each.error(calibration)))
    name = f"{worst.case.algorithm}, {worst.case.detail}"
    return f"median error {usual:.1%}, worst {signed(worst.error(calibration))} ({name})"


def _choices(results: Sequence[Result], calibration: str) -> Iterator[str]:
    """Yield for each problem how well the simulator ranks the algorithms, and the regret of its first choice."""
    alike = defaultdict[str, list[Result]](list)
    for each in results:
        alike[each.case.detail].append(each)
    for detail, some in alike.items():
        if len(some) > 2:
            real_s = [each.real_s for each in some]
            simulated_s = [each.simulated[calibration][EPOCH] for each in some]
            regret = real_s[simulated_s.index(min(simulated_s))] / min(real_s) - 1
            order = f"rank correlation {spearmanr(real_s, simulated_s).statistic:.2f} (Spearman), regret {regret:.1%}"
            yield f"  {len(some)} algorithms on {detail}: {order}"
