"""Measures how well a baseline's speed is known, and what that costs, against a checkout of an earlier version.

    git worktree add ../earlier 67654b09
    python -m experiments.benchmarks.baselines ../earlier [--parts bias scatter families curves]

`bias` trains ten whole baselines of each problem, on the cores in turn. Between them it runs `hogwild` with slices and
without. `slices` is the median time of a sample in the slices, and `scaled` that of the previous baseline with the
run's factor, each divided by the median of the whole baselines. `pauses` is the run's throughput with slices, divided
by that without.

`scatter` types the command of `make run` twelve times for each problem, in turns with the earlier version. It gives the
standard deviation of the logarithm of the throughput speedup. Only the first command of each trains the baseline.

`families` runs the README's sweep with one seed, and gives the median error of its twins' speedups. `curves` counts the
sequential baselines that a sweep trains. The figures are in docs/reference/measurements.md.
"""

import argparse
import json
import math
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import median, stdev

from rich.console import Console

from experiments.benchmarks.commands import run_command
from hardware.base import Hardware
from hardware.real.machine import RealMachine
from harness.core.contract.monitor import Monitor
from harness.records.metrics import Summary
from harness.records.record import Record
from harness.runner.baselines.setups import make_baseline
from harness.runner.baselines.slices import SAMPLE_S, Slices
from harness.runner.baselines.twin_curve import CURVE_ID
from harness.runner.build import build_setup
from harness.runner.check import check_setup
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.composing import composed
from harness.terminal.commands import ROOT
from harness.terminal.progress import Progress

PROBLEMS = ("mnist1d", "word2vec", "cnn", "digits_mlp")
BASELINE_S = 3.0  # about the length of a baseline in `bias`
HOGWILD = ("algorithm=hogwild", "hardware=numa2", "hardware.num_workers=2")
FAMILIES = "algorithm=all_reduce,hogwild,parameter_server,gossip,federated,pipeline,fsdp"
BOTH_CLOCKS = ("hardware=numa2,sim_here", "hardware.num_workers=2")


def set_up_run(problem: str, epochs: float) -> Setup:
    """Return the checked setup of `hogwild` on two cores."""
    overrides = [*HOGWILD, f"problem={problem}", f"budget.epochs={epochs}", "budget.observations=1", "tracking=none"]
    return check_setup(build_setup(composed(overrides, as_hydra=True)))[0]


def time_sample(setup: Setup, machine: Hardware, slices: Slices | None = None) -> float:
    """Train without evaluations, and return the seconds for each sample."""
    monitor = Monitor(lambda samples: None)
    monitor.interlude = slices or monitor.interlude
    execution = machine.execute(make_program(setup), monitor)
    if slices is not None:
        slices.fill_up()
    if execution.failure is not None:
        raise execution.failure
    return execution.run_s / setup.budget_samples


def measure_bias(problem: str) -> dict[str, float]:
    """Return the ratios of `bias` for one problem."""
    pilot = make_baseline(set_up_run(problem, 0.5))
    run = set_up_run(problem, BASELINE_S / time_sample(pilot, pilot.machine) / pilot.problem.num_samples)
    baseline = make_baseline(run)
    machine = baseline.machine
    assert isinstance(machine, RealMachine)
    times_s: dict[str, list[float]] = defaultdict(list)
    for number in range(10):
        times_s["unpaused"].append(time_sample(run, run.machine))
        now = Slices(baseline, Progress(Console(stderr=True)))
        times_s["paused"].append(time_sample(run, run.machine, now))
        times_s["slices"].append(now.summarize({})[SAMPLE_S])
        if number:
            times_s["scaled"].append(times_s["whole"][-1] * times_s["slices"][-1] / times_s["then"][-1])
        then = Slices(baseline, Progress(Console(stderr=True)))
        times_s["whole"].append(time_sample(baseline, machine.pin_to(now.cpus[number % len(now.cpus)]), then))
        times_s["then"].append(then.summarize({})[SAMPLE_S])
    ratios = {name: median(times_s[name]) / median(times_s["whole"]) for name in ("slices", "scaled")}
    pairs = zip(times_s["unpaused"], times_s["paused"], strict=True)
    ratios["pauses"] = median(unpaused_s / paused_s for unpaused_s, paused_s in pairs)
    return {name: round(ratio, 3) for name, ratio in ratios.items()}


def time_command(arguments: list[str], folder: Path, root: Path) -> float:
    """Run a command of a checkout with the user's cache, and return its seconds."""
    folder.mkdir(parents=True, exist_ok=True)
    begin_s = time.perf_counter()
    run_command(arguments, folder, {"PYTHONPATH": str(root)}, root)
    return time.perf_counter() - begin_s


def read_summaries(folder: Path) -> list[Summary]:
    """Return the summaries of the runs in a folder."""
    return [Record(path.parent).summary() for path in sorted(folder.glob("*/summary.json"))]


def measure_scatter(problem: str, roots: dict[str, Path], folder: Path) -> dict[str, object]:
    """Return the scatter and the median of each version's throughput speedups, and the seconds of its commands."""
    took_s: dict[str, list[float]] = defaultdict(list)
    for number in range(12):
        for version in sorted(roots, reverse=number % 2 == 1):
            arguments = [*HOGWILD, f"problem={problem}", f"hydra.run.dir=runs/jobs/{number}"]
            took_s[version].append(time_command(arguments, folder / version, roots[version]))
    figures: dict[str, object] = {}
    for version in roots:
        speedups = [summary["speedup/throughput"] for summary in read_summaries(folder / version / "runs/jobs")]
        figures[version] = {
            "scatter": round(stdev(map(math.log, speedups)), 3),
            "median": round(median(speedups), 2),
            "first_s": round(took_s[version][0], 1),
            "later_s": round(median(took_s[version][1:]), 1),
        }
    return figures


def measure_families(root: Path, folder: Path) -> dict[str, float]:
    """Return the median error of the twins' speedups, the trained curves and the seconds of the README's sweep."""
    took_s = time_command(
        ["-m", "experiment=mnist1d", FAMILIES, *BOTH_CLOCKS, "hydra.sweep.dir=runs/jobs"], folder, root
    )
    speedups: dict[str, dict[str, float]] = defaultdict(dict)
    for path in folder.glob("runs/jobs/*/summary.json"):
        record = Record(path.parent)
        summary = record.summary()
        speedups[record.manifest()["pair_id"]][summary["run/kind"]] = summary["speedup/time_to_target"]
    errors = [abs(pair["simulated"] / pair["real"] - 1) for pair in speedups.values()]
    return {"error": round(median(errors), 3), "curves": count_curves(folder), "seconds": round(took_s)}


def count_curves(folder: Path) -> int:
    """Return the number of sequential baselines that the commands in a folder have trained."""
    baselines = read_summaries(folder / "runs/baselines")
    return sum("-sgd" in summary["run/name"] and CURVE_ID not in summary for summary in baselines)


def measure_curves(root: Path, folder: Path) -> int:
    """Return the curves that three networks, this machine and its twin train together."""
    common = ["-m", "algorithm=all_reduce", "problem=digits_mlp", "budget.epochs=1", "tracking=files"]
    networks = ["hardware=sim_ethernet", "hardware.num_workers=2", "hardware.network.bandwidth_bytes_per_s=1e7,1e8,1e9"]
    time_command([*common, *networks], folder, root)
    time_command([*common, *BOTH_CLOCKS], folder, root)
    return count_curves(folder)


def main() -> None:
    """Print one JSON line."""
    parts = ("bias", "curves", "scatter", "families")
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=Path, help="the folder of the earlier version")
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    parser.add_argument("--keep", type=Path, help="a new folder in which the runs stay")
    arguments = parser.parse_args()
    roots = {"this": Path(ROOT), "earlier": arguments.checkout.resolve()}
    figures: dict[str, object] = {}
    with tempfile.TemporaryDirectory() as temporary:
        folder = (arguments.keep or Path(temporary)).resolve()
        if "bias" in arguments.parts:
            figures["bias"] = {problem: measure_bias(problem) for problem in PROBLEMS}
        if "curves" in arguments.parts:  # this also calibrates the machine, which `families` should not time
            figures["curves"] = {name: measure_curves(root, folder / "curves" / name) for name, root in roots.items()}
        if "scatter" in arguments.parts:
            figures["scatter"] = {name: measure_scatter(name, roots, folder / name) for name in PROBLEMS[:2]}
        if "families" in arguments.parts:
            figures["families"] = {name: measure_families(root, folder / name) for name, root in roots.items()}
    print(json.dumps({"benchmark": "baselines", **figures}))


if __name__ == "__main__":
    main()
