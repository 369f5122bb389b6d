"""Measures how well `twinclock calibrate cluster` finds a link's rate, and how far off its twin's epochs are.

    python -m experiments.benchmarks.cluster_twin [--problem mnist1d] [MEGABITS_PER_SECOND ...]

The two hosts are network namespaces with one core each, which need root and iproute2. `tc tbf` limits their link to a
rate that the calibration does not know. Each error is the simulated time of an epoch, divided by the median of three
real runs, minus one. The winner is the algorithm with the shortest epoch. A rate takes about ten minutes.
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import yaml

from hardware.real.namespaces import Links, address, connected
from harness.environment.system import allowed_cpus
from harness.terminal.commands import SCRIPT

# The steps of each run: an epoch of mnist1d, but fewer for a pipeline, whose activations take long on a slow link.
STEPS = {"all_reduce": 260, "local_sgd": 260, "gossip": 260, "pipeline": 16, "fsdp": 260}
RUN = ("run", "--config-dir=study", "baseline=none", "tracking=files", "budget.observations=2", "hardware=torchrun")
REPEATS = 3


def run_on_hosts(hosts: Sequence[str], folder: Path, *arguments: str) -> None:
    """Run a command of `twinclock` as one rank in each network namespace, on a core of its own."""
    world = {"WORLD_SIZE": "2", "LOCAL_WORLD_SIZE": "1", "LOCAL_RANK": "0"}
    world |= {"MASTER_ADDR": address(0), "MASTER_PORT": "29500"}
    processes = []
    for rank, (host, cpu) in enumerate(zip(hosts, sorted(allowed_cpus())[:2], strict=True)):
        command = ["nsenter", f"--net={host}", "taskset", "--cpu-list", str(cpu), str(SCRIPT), *arguments]
        environment = os.environ | world | {"RANK": str(rank)}
        processes.append(subprocess.Popen(command, cwd=folder, env=environment, stdout=sys.stderr))
    statuses = [process.wait() for process in processes]
    if any(statuses):
        raise subprocess.CalledProcessError(max(statuses, key=abs), arguments)


def read_epoch_s(run: Path) -> float:
    """Return the time of an epoch of the run in a folder."""
    return json.loads((run / "summary.json").read_text())["perf/time_per_epoch_s"]


def measure_rate(bytes_per_s: float, problem: str, folder: Path) -> dict:
    """Calibrate two hosts whose link has this rate, and compare their runs with those of the twin."""
    real_s: dict[str, list[float]] = {algorithm: [] for algorithm in STEPS}
    with connected(2, Links(0.0, bytes_per_s)) as hosts:
        run_on_hosts(hosts, folder, "calibrate", "cluster", "--name=lab", "--output=study")
        for repeat in range(REPEATS):
            for algorithm, times_s in real_s.items():
                run = folder / f"{algorithm}-{repeat}"
                settings = f"algorithm={algorithm}", f"problem={problem}", f"budget.steps={STEPS[algorithm]}"
                run_on_hosts(hosts, folder, *RUN, *settings, f"hydra.run.dir={run}")
                times_s.append(read_epoch_s(run))
    twin_s = {}
    for algorithm in STEPS:
        twin = json.loads((folder / f"{algorithm}-0/summary.json").read_text())["run/twin_command"]
        command = [str(SCRIPT), *shlex.split(twin)[1:], f"hydra.run.dir={algorithm}"]
        subprocess.run(command, cwd=folder, stdout=sys.stderr, check=True)
        twin_s[algorithm] = read_epoch_s(folder / algorithm)
    network = yaml.safe_load((folder / "study/hardware/lab.yaml").read_text())["network"]
    errors = {algorithm: round(twin_s[algorithm] / median(real_s[algorithm]) - 1, 3) for algorithm in STEPS}
    return {
        "bandwidth_error": round(network["bandwidth_bytes_per_s"] / bytes_per_s - 1, 3),
        "epoch_errors": errors,
        "median_error": median(map(abs, errors.values())),
        "real_winner": min(STEPS, key=lambda algorithm: median(real_s[algorithm])),
        "twin_winner": min(STEPS, key=twin_s.__getitem__),
    }


def main() -> None:
    """Print one JSON line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rates", nargs="*", type=float, default=[20, 200], help="the rates of the link in Mb/s")
    parser.add_argument("--problem", default="mnist1d")
    arguments = parser.parse_args()
    results = {}
    for megabits in arguments.rates:
        with TemporaryDirectory() as folder:
            results[f"{megabits:g} Mb/s"] = measure_rate(megabits * 1e6 / 8, arguments.problem, Path(folder))
    print(json.dumps({"benchmark": "cluster_twin", "problem": arguments.problem, **results}))


if __name__ == "__main__":
    main()
