"""Measures how the time of a report grows with its rows, in CPU seconds for sweeps of 100 and 400 learning rates.

    python -m experiments.benchmarks.sweep_report

One small run is carried out, and copied with other learning rates. The time includes reading the runs.
"""

import json
import shutil
import statistics
import tempfile
import time
from pathlib import Path

import twinclock
from experiments.benchmarks.comparing import template

SIZES = (100, 400)
REPEATS = 3
RATE = "algorithm.learning_rate"


def write_sweep(source: Path, folder: Path, num_rows: int) -> None:
    """Write copies of the run in the folder `source`, as the jobs of a sweep over the learning rate."""
    for number in range(num_rows):
        job = Path(shutil.copytree(source, folder / f"{number}"))
        manifest = json.loads((job / "manifest.json").read_text())
        summary = json.loads((job / "summary.json").read_text())
        rate = (number + 1) / 1000
        names = {"id": f"{number:010x}", "name": f"sim-all_reduce(learning_rate={rate})-cpu-w2-s0"}
        manifest["config"]["algorithm"]["learning_rate"] = rate
        manifest |= names | {"pair_id": names["id"], "varied": {RATE: rate}, "suited": []}
        summary |= {f"run/{key}": value for key, value in names.items()}
        (job / "manifest.json").write_text(json.dumps(manifest))
        (job / "summary.json").write_text(json.dumps(summary))


def time_report(folder: Path) -> float:
    """Return the CPU seconds in which the runs of a folder become a report."""
    begin_s = time.process_time()
    twinclock.compare(folder).to_html()
    return time.process_time() - begin_s


def main() -> None:
    """Print one JSON line."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        template(folder / "runs")
        source = next(folder.glob("runs/*/*/manifest.json")).parent
        for size in SIZES:
            write_sweep(source, folder / f"{size}", size)
        time_report(source)  # imports Plotly
        rounds = [[time_report(folder / f"{size}") for size in SIZES] for _ in range(REPEATS)]
    small_s, large_s = map(statistics.median, zip(*rounds, strict=True))
    found = {"rows_100_s": small_s, "rows_400_s": large_s, "ratio": large_s / small_s}
    print(json.dumps({"benchmark": "sweep_report", **{key: round(value, 2) for key, value in found.items()}}))


if __name__ == "__main__":
    main()
