"""Measures what a user gets from two real cores on `digits_mlp`, through `run.py`.

    python -m experiments.benchmarks.cores [--repeats 5]

A figure is the samples per second of two workers over those of `sgd` with a worker's batch size, for each transport.
The runs take turns in one sweep. `all_reduce alone` has one worker.

Each figure is the median of the repeats' ratios. It needs idle cores.
"""

import argparse
import json
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

from experiments.benchmarks.commands import run_command

BATCH = 16
RUN = ["problem=digits_mlp", f"algorithm.batch_size={BATCH}", "baseline=none", "tracking=files"]
REAL = {  # the algorithm, the number of workers and the transport
    "sgd": ("sgd", 1, "auto"),
    "all_reduce": ("all_reduce", 2, "auto"),
    "gossip": ("gossip", 2, "auto"),
    "all_reduce alone": ("all_reduce", 1, "auto"),
    "all_reduce over gloo": ("all_reduce", 2, "gloo"),
    "gossip over gloo": ("gossip", 2, "gloo"),
}


def measure_real(folder: Path, repeats: int) -> dict[str, float]:
    """Return the throughput of each real case over the sequential one's."""
    (folder / "case").mkdir()  # a config group with a file for each case, so that one sweep can go over them
    for number, (algorithm, workers, transport) in enumerate(REAL.values()):
        hardware = {"num_workers": workers, "transport": transport}
        settings = {"defaults": [{"override /algorithm": algorithm}], "hardware": hardware}
        (folder / "case" / f"c{number}.yaml").write_text(f"# @package _global_\n{json.dumps(settings)}")
    seeds = ",".join(map(str, range(repeats)))
    cases = ",".join(f"c{number}" for number in range(len(REAL)))
    sweep = [f"seed={seeds}", f"+case={cases}", *RUN, "hardware=cpu", "algorithm.learning_rate=0.15"]
    run_command(["-m", "--config-dir", str(folder), *sweep], folder)
    epochs_s: dict[tuple, dict[int, float]] = defaultdict(dict)  # the seconds of an epoch, by value of `REAL` and seed
    for file in folder.glob("runs/**/summary.json"):
        manifest = json.loads(file.with_name("manifest.json").read_text())
        algorithm = manifest["tags"][0]  # a run's first tag is the name of its algorithm
        case = algorithm, manifest["num_workers"], manifest["config"]["hardware"]["transport"]
        epochs_s[case][manifest["seed"]] = json.loads(file.read_text())["perf/time_per_epoch_s"]
    sequential_s = epochs_s[REAL["sgd"]]
    medians = {}
    for name, case in REAL.items():
        speedups = [sequential_s[seed] / epoch_s for seed, epoch_s in epochs_s[case].items()]
        medians[name] = round(statistics.median(speedups), 2)
    return {name: speedup for name, speedup in medians.items() if name != "sgd"}


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--repeats", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        print(json.dumps({"benchmark": "cores", **measure_real(Path(folder), options.repeats)}))


if __name__ == "__main__":
    main()
