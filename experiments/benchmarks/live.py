"""Measures a real run's time per epoch with 40 evaluation points and probes, over that with 2 points and no probes.

    python -m experiments.benchmarks.live [PAIRS [CASE ...]]

A probe is an extra evaluation that finds where a run reaches its target. The runs alternate, and the result is the
median of the pairs' ratios. Long runs train for some five seconds; short ones take a snapshot at nearly every step.
`live_rows` is the median number of rows that a run of 40 points had written before it ended.

On a Xeon (2.0 GHz), the ratio of short runs is 1.08. On an EPYC, that of `cnn` and `transformer` was 1.3.
"""

import io
import json
import statistics
import sys
from collections.abc import Sequence

from rich.console import Console

from harness.records.metrics import Row
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.evaluation.curves import Curves
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.settings.composing import composed
from harness.terminal.progress import Progress

COMMON = ["hardware=cpu", "hardware.num_workers=2", "tracking=none"]
LAYERS = ["problem=digits_mlp", "problem.hidden_sizes=[512,512]", "algorithm.batch_size=64"]
CASES = {
    "all_reduce": ["algorithm=all_reduce", *LAYERS, "budget.epochs=100"],
    "fsdp": ["algorithm=fsdp", *LAYERS, "budget.epochs=30"],
    "parameter_server": ["algorithm=parameter_server", *LAYERS, "hardware.num_workers=1", "budget.epochs=60"],
    "hogwild": ["algorithm=hogwild", "problem=logistic_regression", "budget.epochs=250"],
    "short_all_reduce": ["algorithm=all_reduce", "problem=digits_mlp", "budget.epochs=4"],
    "short_local_sgd": ["algorithm=local_sgd", "problem=digits_mlp", "budget.epochs=4"],
    "short_hogwild": ["algorithm=hogwild", "problem=logistic_regression"],
}


class _Counted(Curves):
    """A receiver of a run's live rows, which only counts them."""

    rows = 0

    def add(self, row: Row) -> None:
        self.rows += 1


def measured(overrides: Sequence[str], points: int) -> tuple[float, int]:
    """Return the seconds of an epoch with this many evaluation points, and the number of rows reported meanwhile."""
    measuring = [f"budget.observations={points}"]
    if points == 2:
        measuring.append("target.resolution=null")  # no probes
    setup = check_setup(build_setup(composed([*COMMON, *overrides, *measuring], as_hydra=True)))[0]
    curves = _Counted()
    info = describe_run(setup, config={}, group=None)
    outcome = execute_setup(setup, info, label="", progress=Progress(Console(file=io.StringIO())), curves=curves)
    if outcome.failure is not None:
        raise outcome.failure
    return outcome.summary["perf/time_per_epoch_s"], curves.rows


def main(pairs: int, names: Sequence[str]) -> None:
    """Print one JSON line."""
    figures = {}
    for name in names:
        overrides = CASES[name]
        ratios = []
        live_rows = []
        for pair in range(pairs):
            order = (2, 40) if pair % 2 else (40, 2)  # the numbers of points take turns in going first
            runs = {points: measured(overrides, points) for points in order}
            rarely_evaluated_s, _ = runs[2]
            often_evaluated_s, num_rows = runs[40]
            ratios.append(often_evaluated_s / rarely_evaluated_s)
            live_rows.append(num_rows)
        spread = [round(min(ratios), 3), round(max(ratios), 3)]
        ratio = round(statistics.median(ratios), 4)
        figures[name] = {"ratio": ratio, "range": spread, "live_rows": statistics.median(live_rows)}
    print(json.dumps({"benchmark": "live", "pairs": pairs, **figures}))


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 7, sys.argv[2:] or list(CASES))
