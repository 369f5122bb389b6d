"""Measures how long a comparison of 100 runs with 500 rows each takes, in host seconds of whole commands (medians).

    python -m experiments.benchmarks.comparing
    python -m experiments.benchmarks.comparing --against ../earlier

One small run is carried out, and copied under other names: 5 algorithms x 2 clocks x 10 seeds. `grid_report_s` is
for 400 rows with 20 evaluations each: 5 algorithms x 5 numbers of workers x 4 bandwidths x 4 learning rates.

With `--against`, the line has this checkout's time over that of another one, for 300 runs that have a baseline. The two
take turns, and read the same files.
"""

import argparse
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from copy import deepcopy
from itertools import product
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
REPEATS = 7
SEEDS = 10
ROWS = 500
RUNS_WITH_BASELINES = 300
ALGORITHMS = ("all_reduce", "ddp", "local_sgd", "gossip", "hogwild")
CLOCKS = {"real": ("real", "wall", "cpu"), "sim": ("simulated", "virtual", "sim_cpu")}  # kind, clock and hardware


def template(folder: Path) -> dict[str, Any]:
    """Do one run; return the content of its files."""
    settings = ["experiment=smallest", "algorithm=all_reduce", "hardware=sim_cpu"]
    settings += [f"runs_dir={folder}", "baseline=none"]
    subprocess.run([sys.executable, "run.py", *settings], cwd=ROOT, check=True, capture_output=True)
    (manifest,) = folder.glob("*/*/manifest.json")
    rows = (manifest.parent / "history.jsonl").read_text().splitlines()
    summary = json.loads((manifest.parent / "summary.json").read_text())
    return {"manifest": json.loads(manifest.read_text()), "summary": summary, "row": rows[-1]}


def copy(run: dict[str, Any], folder: Path) -> None:
    """Write 100 copies of the run that appear to differ in their algorithm, clock and seed."""
    for index, (algorithm, clock, seed) in enumerate(product(ALGORITHMS, CLOCKS, range(SEEDS))):
        kind, clock_kind, hardware = CLOCKS[clock]
        identity = {"id": f"a{index:09d}", "name": f"{clock}-{algorithm}-cpu-w4-s{seed}", "kind": kind}
        twins = {"pair_id": f"{algorithm} {seed}", "tags": [algorithm, hardware, "digits_mlp"]}
        manifest = run["manifest"] | identity | twins | {"clock": clock_kind, "seed": seed}
        summary = run["summary"] | {f"run/{key}": value for key, value in identity.items()} | {"time/clock": clock_kind}
        time_s = (1 + index // SEEDS) * (1 + seed / 50)  # made up, so that methods and seeds differ
        summary |= {"target/value": 1.0, "target/reached": True, "target/time_s": time_s, "time/run_s": 2 * time_s}
        directory = folder / f"{index}-{algorithm}"
        directory.mkdir(parents=True)
        (directory / "manifest.json").write_text(json.dumps(manifest, indent=2))
        (directory / "summary.json").write_text(json.dumps(summary, indent=2))
        (directory / "history.jsonl").write_text(f"{run['row']}\n" * ROWS)


def copy_grid(run: dict[str, Any], folder: Path) -> None:
    """Write copies of the run that appear to be the 400 jobs of a sweep over four settings."""
    grid = product(ALGORITHMS, (2, 4, 8, 16, 32), (1e6, 1e7, 1e8, 1e9), (0.01, 0.03, 0.1, 0.3))
    for index, (algorithm, workers, bandwidth, rate) in enumerate(grid):
        manifest = deepcopy(run["manifest"])
        manifest |= {"id": f"a{index:09d}", "name": f"sim-{algorithm}-cpu-w{workers}-s0", "pair_id": str(index)}
        manifest |= {"tags": [algorithm, "sim_cpu", "digits_mlp"], "num_workers": workers, "suited": []}
        manifest["config"]["algorithm"]["learning_rate"] = rate
        manifest["config"]["hardware"]["network"]["bandwidth_bytes_per_s"] = bandwidth
        time_s = (1 + index % 7 / 10) / workers
        summary = run["summary"] | {"run/id": manifest["id"], "run/num_workers": workers, "time/run_s": 2 * time_s}
        summary |= {"target/value": 1.0, "target/reached": True, "target/decided": True, "target/time_s": time_s}
        rows = []
        for number in range(20):
            progress = {"progress/epoch": number, "progress/update": 10 * number, "time/run_s": number * time_s / 10}
            rows.append(json.dumps(json.loads(run["row"]) | progress | {"train/loss": 2 / (1 + number / 10)}))
        directory = folder / str(index)
        directory.mkdir(parents=True)
        (directory / "manifest.json").write_text(json.dumps(manifest, indent=2))
        (directory / "summary.json").write_text(json.dumps(summary, indent=2))
        (directory / "history.jsonl").write_text("\n".join(rows) + "\n")


def copy_with_baselines(folder: Path) -> Path:
    """Do one run with its baseline in `folder`, and return a folder of copies with other seeds and networks."""
    settings = ["experiment=smallest", "algorithm=all_reduce", "hardware=sim_ethernet", "tracking=files"]
    time_command(ROOT, "run.py", *settings, f"runs_dir={folder}", f"hydra.run.dir={folder / 'original'}")
    for index in range(RUNS_WITH_BASELINES):
        directory = shutil.copytree(folder / "original", folder / "copies" / str(index))
        manifest = json.loads((directory / "manifest.json").read_text())
        manifest |= {"id": f"a{index:09d}", "seed": index % SEEDS}
        manifest["config"]["hardware"]["network"]["latency_s"] = 1e-4 * (1 + index // SEEDS)
        summary = json.loads((directory / "summary.json").read_text()) | {"run/id": manifest["id"]}
        (directory / "manifest.json").write_text(json.dumps(manifest, indent=2))
        (directory / "summary.json").write_text(json.dumps(summary, indent=2))
    return folder / "copies"


def time_command(checkout: Path, *arguments: str) -> float:
    """Return the host seconds of Python with these arguments, in the folder of a checkout."""
    begin_s = time.perf_counter()
    subprocess.run([sys.executable, *arguments], cwd=checkout, check=True, capture_output=True)
    return time.perf_counter() - begin_s


def seconds(*arguments: str, repeats: int = REPEATS) -> float:
    """Return the host seconds of Python with these arguments, the median after a run that fills caches."""
    times = [time_command(ROOT, *arguments) for _ in range(repeats + 1)]
    return statistics.median(times[1:])


def time_comparisons(folder: Path) -> dict[str, float]:
    """Return the seconds of a table, of its report, and of the report of a grid."""
    runs = folder / "copies"
    run = template(folder / "runs")
    copy(run, runs)
    copy_grid(run, folder / "grid")
    table = "-m", "harness.commands.compare", str(runs)
    times_s = {"python_s": seconds("-c", ""), "table_s": seconds(*table)}
    times_s["report_s"] = seconds(*table, "--html", str(folder / "report.html"))
    grid = "-m", "harness.commands.compare", str(folder / "grid"), "--html", str(folder / "grid.html")
    times_s["grid_report_s"] = seconds(*grid, repeats=3)
    return times_s


def compare_checkouts(folder: Path, other: Path) -> dict[str, float]:
    """Return this checkout's time over the other's, for a table at the runs' own target and at a new one."""
    table = ["-m", "harness.commands.compare", str(copy_with_baselines(folder))]
    medians = {}
    for name, options in {"table": [], "new_target": ["--target", "2.2"]}.items():
        ratios = []
        for _ in range(REPEATS + 1):
            ratios.append(time_command(ROOT, *table, *options) / time_command(other, *table, *options))
        medians[f"{name}_over_other"] = statistics.median(ratios[1:])  # the first pair fills caches
    return medians


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="the folder of another version")
    other = parser.parse_args().against
    with tempfile.TemporaryDirectory() as folder:
        figures = compare_checkouts(Path(folder), other) if other else time_comparisons(Path(folder))
    print(json.dumps({"benchmark": "comparing", **{name: round(value, 3) for name, value in figures.items()}}))


if __name__ == "__main__":
    main()
