"""How much a twin's ratio of its step on several cores to its baseline's step on one core varies between commands.

    python -m experiments.benchmarks.step_ratio [--repeats 12] [--seconds 120] [OVERRIDE ...]

A twin times both steps in alternating short slices (`in_slices`). The other method times one step after the other, in
each of the same rounds (`one_by_one`). The methods take turns. A `spread` is the standard deviation of the ratios'
logarithms, and `seconds` is the median time of one measurement. The overrides replace settings of `all_reduce` on
`mnist1d` with two workers.

It needs idle cores. No repetition begins after `--seconds`, once there are two.
"""

import argparse
import json
import statistics
import sys
import time
from collections.abc import Sequence
from contextlib import redirect_stdout
from typing import Any

from harness.compare.grouping.statistics import spread
from harness.runner.baselines.setups import make_baseline
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.setup import Setup
from harness.runner.twin.timing import make_timer, time_rounds
from harness.settings.composing import composed

# Only real cores are timed, so a preset serves as well as `sim_here`, and needs no calibration.
SETTINGS = ["experiment=mnist1d", "algorithm=all_reduce", "hardware=sim_cpu", "hardware.num_workers=2"]
METHODS = {"in_slices": [[0, 1]], "one_by_one": [[0], [1]]}


def measure_ratios(timers: Sequence[Setup], repeats: int, most_s: float) -> dict[str, Any]:
    """Return the ratios of the second timer's step to the first one's, and their spread, by method."""
    ratios: dict[str, list[float]] = {method: [] for method in METHODS}
    durations_s: dict[str, list[float]] = {method: [] for method in METHODS}
    end_s = time.monotonic() + most_s
    time_rounds(timers[:1], [[0]], lambda rounds: None)  # the first workers of a process start slowly
    for repeat in range(repeats):
        if repeat >= 2 and time.monotonic() > end_s:
            break
        for method, groups in METHODS.items():
            begin_s = time.monotonic()
            baseline, run = time_rounds(timers, groups, lambda rounds: None)
            durations_s[method].append(time.monotonic() - begin_s)
            ratios[method].append(run.step_s / baseline.step_s)
    results = {}
    for method, values in ratios.items():
        results[method] = {
            "spread": spread(values),
            "median": statistics.median(values),
            "seconds": statistics.median(durations_s[method]),
            "ratios": [round(value, 3) for value in values],
        }
    return results


def main() -> None:
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("overrides", nargs="*", metavar="OVERRIDE", help="settings as for `twinclock run`")
    parser.add_argument("--repeats", type=int, default=12, help="the most measurements by each method")
    parser.add_argument("--seconds", type=float, default=120.0, help="the time after which no repetition begins")
    given = parser.parse_args()
    with redirect_stdout(sys.stderr):
        setup, _ = check_setup(build_setup(composed([*SETTINGS, *given.overrides], as_hydra=True)))
        timers = [make_timer(make_baseline(setup)), make_timer(setup)]
        if timers[0].work.is_native != timers[1].work.is_native:
            parser.error("only one of the run and its baseline has a native kernel, so they cannot share slices")
        results = measure_ratios(timers, given.repeats, given.seconds)
    print(json.dumps(results | {"cores": timers[1].num_workers}))


if __name__ == "__main__":
    main()
