"""Compares simulated goodput over many seeds with Daly's exact formula, in standard errors of the mean.

    python -m experiments.benchmarks.goodput [SEEDS]

Goodput is the fraction of the time that is useful work. T is the time of a step, C of a save, R of a restart, and M the
mean time between failures. Each run trains on two hosts, with a checkpoint after every step. The formula gives the
expected time of a step and its save; the last step is not saved.

The simulation and the formula agree to three digits.
"""

import io
import json
import statistics
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from experiments.lectures.goodput import exact_goodput
from harness.records.record import Record
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.evaluation.curves import Curves
from harness.runner.execute import execute_setup
from harness.runner.identity import describe_run
from harness.runner.setup import Setup
from harness.settings.composing import composed
from harness.terminal.progress import Progress

STEPS = 10
HOSTS = 2
CASES = [(1156, 60, 300, 11_135), (1973, 300, 300, 6490), (127, 10, 300, 811)]  # T, C, R and M, in seconds


def overrides(work_s: float, save_s: float, restart_s: float, mtbf_s: float) -> list[str]:
    """Return the settings of a run with these T, C, R and M."""
    machine = ["hardware=sim_ethernet", f"hardware.num_workers={HOSTS}", "hardware/compute=fixed"]
    problem = ["problem=least_squares", f"problem.samples={STEPS * HOSTS}", "problem.features=2", "target.loss=null"]
    algorithm = ["algorithm=all_reduce", "algorithm.batch_size=1", "algorithm.learning_rate=0.001"]
    times = [f"hardware.compute.seconds_per_sample={work_s}", f"checkpoint.every_s={work_s}"]
    times += [f"checkpoint.save_s={save_s}", f"faults.mtbf_s={HOSTS * mtbf_s}"]  # this setting is for a single host
    times += [f"faults.detect_s={restart_s / 4}", f"faults.restart_s={3 * restart_s / 4}"]  # they add up to R
    return [*machine, *problem, *algorithm, *times, "budget.epochs=1", "budget.observations=1", "tracking=files"]


def compared(setup: Setup, case: tuple[float, float, float, float], seeds: int) -> dict[str, float]:
    """Return the goodput of all seeds together, the exact one, and their difference in standard errors."""
    work_s, save_s, restart_s, mtbf_s = case
    # A step's expected time is its work divided by its goodput. All steps but the last one are saved.
    saved_steps_s = (STEPS - 1) * work_s / exact_goodput(work_s, save_s, restart_s, mtbf_s)
    expected_s = saved_steps_s + work_s / exact_goodput(work_s, 0, restart_s, mtbf_s)
    times_s = []
    info = describe_run(setup, config={}, group=None)
    for seed in range(seeds):
        seeded = replace(setup, settings=replace(setup.settings, seed=seed))
        with tempfile.TemporaryDirectory() as folder:
            progress = Progress(Console(file=io.StringIO()))
            outcome = execute_setup(seeded, info, "", progress, Curves(Record(Path(folder))))
        if outcome.failure is not None:
            raise outcome.failure
        times_s.append(outcome.summary["time/run_s"])
    mean_s = statistics.fmean(times_s)
    error_s = statistics.stdev(times_s) / seeds**0.5  # the standard error of `mean_s`
    goodput = STEPS * work_s / mean_s
    goodput_error = goodput * error_s / mean_s  # the goodput has the same relative error as the time
    figures = {"simulated": goodput, "exact": STEPS * work_s / expected_s, "standard_error": goodput_error}
    return figures | {"errors": (expected_s - mean_s) / error_s}


def main(seeds: int) -> None:
    """Print one JSON line."""
    figures = {}
    for case in CASES:
        setup = check_setup(build_setup(composed(overrides(*case), as_hydra=True)))[0]
        name = "T={},C={},R={},M={}".format(*case)
        figures[name] = {key: round(value, 4) for key, value in compared(setup, case, seeds).items()}
    print(json.dumps({"benchmark": "goodput", "seeds": seeds, **figures}))


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 1000)
