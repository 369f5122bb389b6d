"""Measures how much speedups scatter, and how long their commands take, against a checkout of an earlier version.

    git worktree add ../earlier f3361551
    python -m experiments.benchmarks.baselines ../earlier [--parts scatter families]

`scatter` types the command of `make run` twelve times for each problem, in turns with the earlier version. It gives the
standard deviation of the logarithm of the throughput speedup. Only the first command of each trains the baseline.

`families` runs the README's sweep with one seed, and gives the median error of its twins' speedups.
Calibrate the machine first, or its time includes that.
"""

import argparse
import json
import math
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import median, stdev

from experiments.benchmarks.commands import run_command
from harness.records.metrics import Summary
from harness.records.record import Record
from harness.terminal.commands import ROOT

PROBLEMS = ("mnist1d", "word2vec")
HOGWILD = ("algorithm=hogwild", "hardware=numa2", "hardware.num_workers=2")
FAMILIES = "algorithm=all_reduce,hogwild,parameter_server,gossip,federated,pipeline,fsdp"
BOTH_CLOCKS = ("hardware=numa2,sim_here", "hardware.num_workers=2")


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
    """Return the median error of the twins' speedups and the seconds of the README's sweep."""
    arguments = ["-m", "experiment=mnist1d", FAMILIES, *BOTH_CLOCKS, "hydra.sweep.dir=runs/jobs"]
    took_s = time_command(arguments, folder, root)
    speedups: dict[str, dict[str, float]] = defaultdict(dict)
    for path in folder.glob("runs/jobs/*/summary.json"):
        record = Record(path.parent)
        summary = record.summary()
        speedups[record.manifest()["pair_id"]][summary["run/kind"]] = summary["speedup/time_to_target"]
    errors = [abs(pair["simulated"] / pair["real"] - 1) for pair in speedups.values()]
    return {"error": round(median(errors), 3), "seconds": round(took_s)}


def main() -> None:
    """Print one JSON line."""
    parts = ("scatter", "families")
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=Path, help="the folder of the earlier version")
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    parser.add_argument("--keep", type=Path, help="a new folder in which the runs stay")
    arguments = parser.parse_args()
    roots = {"this": Path(ROOT), "earlier": arguments.checkout.resolve()}
    figures: dict[str, object] = {}
    with tempfile.TemporaryDirectory() as temporary:
        folder = (arguments.keep or Path(temporary)).resolve()
        if "scatter" in arguments.parts:
            figures["scatter"] = {name: measure_scatter(name, roots, folder / name) for name in PROBLEMS}
        if "families" in arguments.parts:
            figures["families"] = {name: measure_families(root, folder / name) for name, root in roots.items()}
    print(json.dumps({"benchmark": "baselines", **figures}))


if __name__ == "__main__":
    main()
