"""Measures the speedup and the duration of a first run of each family, with all defaults.

    python -m experiments.benchmarks.defaults [clocks=real,simulated] [algorithms=gossip,fsdp] [seeds=0,1,2]

Each command names only an algorithm, its hardware and the seed. It has a new `runs_dir`, so its seconds include the
imports and the baseline. The result has the speedups of the seeds, their median, and the longest command. Kernels are
compiled by the first run.

On `mnist1d`, batches of 96, 192 and 384 samples need 1.05, 1.23 and 1.79 epochs to the target, in the mean of three
seeds. Two simulated stages have 0.86x the throughput of one worker with two micro-batches of 48 samples, and 1.06x with
two of 96. So no layout lets a pipeline gain, and the default keeps the batch small.
"""

import itertools
import json
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

DEFAULTS = {
    "algorithms": "hogwild,parameter_server,gossip,federated,pipeline,fsdp",
    "clocks": "real,simulated",
    "seeds": "0",
}
RUN_PY = Path(__file__).parents[2] / "run.py"


def time_first_run(settings: list[str]) -> tuple[float, float]:
    """Return a command's speedup to the target, which is 0 if it misses it, and the seconds that the command takes."""
    with tempfile.TemporaryDirectory() as folder:
        begin_s = time.perf_counter()
        subprocess.run([sys.executable, RUN_PY, *settings], cwd=folder, check=True, capture_output=True)
        command_s = time.perf_counter() - begin_s
        (path,) = Path(folder).glob("runs/20*/*/summary.json")
        return json.loads(path.read_text()).get("speedup/time_to_target", 0.0), command_s


def measure_first_runs(algorithms: list[str], clocks: list[str], seeds: list[str]) -> dict[str, dict[str, object]]:
    """Return the speedups and the longest duration of each command of two words."""
    table: dict[str, dict[str, object]] = {}
    for algorithm, clock in itertools.product(algorithms, clocks):
        hardware = "numa2"
        if clock == "simulated":
            hardware = "sim_numa2" if algorithm == "hogwild" else "sim_ethernet"
        settings = [f"algorithm={algorithm}", f"hardware={hardware}"]
        speedups = []
        longest_s = 0.0
        for seed in seeds:
            speedup, command_s = time_first_run([*settings, f"seed={seed}"])
            speedups.append(round(speedup, 2))
            longest_s = max(longest_s, command_s)
        row = {"speedups": speedups, "median": statistics.median(speedups), "longest_s": round(longest_s)}
        table[" ".join(settings)] = row
        print(*settings, row, file=sys.stderr)
    return table


def main() -> None:
    """Print one JSON line."""
    options = DEFAULTS | dict(argument.split("=") for argument in sys.argv[1:])
    lists = {name: values.split(",") for name, values in options.items()}
    first_runs = measure_first_runs(lists["algorithms"], lists["clocks"], lists["seeds"])
    print(json.dumps({"benchmark": "defaults", "first_runs": first_runs}))


if __name__ == "__main__":
    main()
