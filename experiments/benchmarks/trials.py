"""Measures the processor seconds that each further trial of a sweep takes before its first step, and in all (medians).

    python -m experiments.benchmarks.trials [settings]

The sweep runs in this process. A trial's start lasts from the end of the trial before until a simulated worker first
computes a loss, plus its share of the check of all jobs with which a sweep begins. With baselines, that worker is the
first baseline's. Processes that have ended, such as git, count too; W&B's service does not.

On a Xeon (2.0 GHz), each further trial starts in 0.31 to 0.37 s.
"""

import json
import os
import runpy
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from functools import wraps
from itertools import pairwise
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage
from typing import Any

from hardware.simulated.machine import Simulated
from harness.commands.run.callbacks import Report
from harness.commands.sweeps import plan
from harness.problems.built_in.mlp import DigitsMLP

ROOT = Path(__file__).parents[2]
TRIALS = 12
SWEEP = ["algorithm=all_reduce", "problem=digits_mlp", "hardware=sim_ethernet", "budget.epochs=0.2"]


def processor_s() -> float:
    """Return the processor seconds of this process and of its children that have ended."""
    return time.process_time() + sum(getrusage(RUSAGE_CHILDREN)[:2])  # the children's user and system time


def calls_of(owner: Any, name: str) -> list[float]:
    """Wrap the function `name` of `owner`, and return a list that gets the processor time at which each call begins."""
    function: Callable = getattr(owner, name)
    times_s: list[float] = []

    @wraps(function)
    def note_call(*arguments: Any, **options: Any) -> Any:
        times_s.append(processor_s())
        return function(*arguments, **options)

    setattr(owner, name, note_call)
    return times_s


def main(settings: list[str]) -> None:
    """Print one JSON line."""
    # With `__name__` instead of a string, mypy notices when a function is renamed.
    checks_s = calls_of(plan, plan._check_job.__name__)
    ends_s = calls_of(Report, Report.on_job_end.__name__)
    executions_s = calls_of(Simulated, Simulated.execute.__name__)
    losses_s = calls_of(DigitsMLP, DigitsMLP.loss.__name__)
    rates = ",".join(f"{0.05 * (trial + 1):.2f}" for trial in range(TRIALS))
    with tempfile.TemporaryDirectory() as runs, open(os.devnull, "w") as nowhere:
        sys.argv[1:] = ["-m", *SWEEP, f"algorithm.learning_rate={rates}", f"runs_dir={runs}", *settings]
        sys.argv.append("hydra.sweeper.n_jobs=1")  # calls in other processes would not be counted
        with redirect_stdout(nowhere), suppress(SystemExit):
            runpy.run_path(str(ROOT / "run.py"), run_name="__main__")
    if Report.failed or len(ends_s) < TRIALS:
        sys.exit("the sweep has failed: run it with these settings to see why")

    def find_next(times_s: list[float], after_s: float) -> float:
        """Return the first of these times that is later than `after_s`."""
        return next(time_s for time_s in times_s if time_s > after_s)

    check_s = statistics.median(later - earlier for earlier, later in pairwise(checks_s))  # the check of one job
    starts_s = []
    for end_s in ends_s[:-1]:  # a start lasts from the end of a job to the first loss of the next execution
        next_execution_s = find_next(executions_s, after_s=end_s)
        starts_s.append(find_next(losses_s, after_s=next_execution_s) - end_s)
    start_s = statistics.median(starts_s)
    whole_s = statistics.median(later - earlier for earlier, later in pairwise(ends_s))
    figures = {"start_s": round(check_s + start_s, 3), "whole_s": round(check_s + whole_s, 3)}
    print(json.dumps({"benchmark": "trials", "settings": settings, **figures}))


if __name__ == "__main__":
    main(sys.argv[1:])
